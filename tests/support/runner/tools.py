"""The tools that tests use: finds those that are missing, and installs system packages on Debian and Ubuntu."""

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Mapping

from builder.toolchains import lacks, lacks_compilers, lacks_node, lacks_python, output

# A program or file, and the Debian package that has it.
CI_TIER = {
    "chromium": "chromium",
    "curl": "curl",
    "haproxy": "haproxy",
    "lsof": "lsof",
    "mkfs.ext4": "e2fsprogs",
    "promtool": "prometheus",
    "ps": "procps",
    "redis-server": "redis-server",
    "shellcheck": "shellcheck",
    "strace": "strace",
    "tc": "iproute2",
}
KUBERNETES = {
    "/usr/bin/catatonit": "catatonit",
    "/usr/lib/cni/bridge": "containernetworking-plugins",
    "containerd": "containerd",
    "ip": "iproute2",
    "iptables": "iptables",
    "openssl": "openssl",
    "pgrep": "procps",
    "redis-cli": "redis-tools",
    "runc": "runc",
}
# By language, for tests/clients/redis_libraries.
REDIS_LIBRARIES = {
    "java": {"javac": "default-jdk-headless", "mvn": "maven"},
    "php": {
        "/usr/share/doc/php-redis": "php-redis",
        "/usr/share/php/Illuminate/Cache": "php-illuminate-cache",
        "/usr/share/php/Illuminate/Redis": "php-illuminate-redis",
        "php": "php-cli",
    },
    "ruby": {
        "/usr/share/doc/ruby-activesupport": "ruby-activesupport",
        "/usr/share/doc/ruby-redis": "ruby-redis",
        "ruby": "ruby",
    },
}
ALL = {
    **CI_TIER,
    **KUBERNETES,
    **{tool: package for tools in REDIS_LIBRARIES.values() for tool, package in tools.items()},
    "/usr/include/capnp/ez-rpc.h": "libcapnp-dev",
    "buildah": "buildah",
    "c++": "g++",
    "capnp": "capnproto",
    "etcd": "etcd-server",
    "lintian": "lintian",
    "mkfs.btrfs": "btrfs-progs",
    "mkfs.xfs": "xfsprogs",
    "prometheus": "prometheus",
    "runc": "runc",
    "spin": "spin",
    "systemd-analyze": "systemd",
}

# Other names under which a program will do.
ALTERNATIVES = {"chromium": ("chromium-browser", "google-chrome")}


class InstallError(Exception):
    """Packages are missing and were not installed. The message has the command that installs them."""


def missing_packages(tools: Mapping[str, str]) -> list[str]:
    def is_present(tool: str) -> bool:
        return (
            os.path.exists(tool) if os.path.isabs(tool) else any(map(shutil.which, (tool, *ALTERNATIVES.get(tool, ()))))
        )

    return sorted({package for tool, package in tools.items() if not is_present(tool)})


def install(tools: Mapping[str, str]) -> None:
    """Installs what is missing if this process is root. It never calls sudo."""
    if not (packages := missing_packages(tools)):
        return
    command = ["apt-get", "install", "--yes", "--no-install-recommends", *packages]
    error = InstallError(f"some tests need tools that are missing; on Debian: sudo {shlex.join(command)}")
    if os.geteuid() != 0 or not shutil.which("apt-get"):
        raise error
    print(f"installing {', '.join(packages)}", flush=True)
    for step in (["apt-get", "update"], command):
        environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
        ran = subprocess.run(step, env=environment, stdin=subprocess.DEVNULL, capture_output=True, check=False)
        if ran.returncode != 0:
            print((ran.stdout + ran.stderr).decode(errors="replace"), flush=True)
            raise error
    if missing_packages(tools):
        raise error


def check_toolchains() -> None:
    """Fails if nothing can be built, and otherwise says which tests this machine can't run."""
    lacking = {"Python": lacks_python(), "Node": lacks_node(), "HTTP": lacks_curl()}
    if compilers := lacks_compilers():
        raise InstallError("; ".join(filter(None, [compilers, *lacking.values()])))
    for subject, problem in lacking.items():
        if problem:
            print(f"tests/run: can't run the {subject} tests: {problem}", file=sys.stderr, flush=True)


def require_toolchains() -> None:
    """Fails if a toolchain is missing. Debian's are too old or not the user's, so none is installed here."""
    lacking = [lacks_compilers(), lacks_python(), lacks_node(), lacks_go(), lacks_clippy(), lacks_rustfmt()]
    if any(lacking):
        raise InstallError(f"some tests need toolchains that are missing: {'; '.join(filter(None, lacking))}")


def lacks_curl() -> str | None:
    return None if shutil.which("curl") else "curl is required (Debian: apt-get install curl)"


def lacks_go() -> str | None:
    return lacks("Go", "1.27", "install it from https://go.dev/doc/install", "go", "version")


def lacks_clippy() -> str | None:
    return None if output("cargo", "clippy", "--version") else "no clippy (rustup component add clippy)"


def lacks_rustfmt() -> str | None:
    return None if output("cargo", "fmt", "--version") else "no rustfmt (rustup component add rustfmt)"
