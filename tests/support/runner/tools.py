"""The tools that tests use: finds those that are missing, and installs system packages on Debian and Ubuntu."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Mapping

# A program or file, and the Debian package that has it.
DEFAULT_TIER = {
    "chromium": "chromium",
    "curl": "curl",
    "mkfs.ext4": "e2fsprogs",
    "promtool": "prometheus",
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
    "runc": "runc",
}
ALL = {
    **DEFAULT_TIER,
    **KUBERNETES,
    "/usr/include/capnp/ez-rpc.h": "libcapnp-dev",
    "buildah": "buildah",
    "c++": "g++",
    "capnp": "capnproto",
    "etcd": "etcd-server",
    "haproxy": "haproxy",
    "lintian": "lintian",
    "mkfs.btrfs": "btrfs-progs",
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


def require_toolchains() -> None:
    """Fails if a toolchain is missing. Debian's are too old or not the user's, so none is installed here."""
    lacking = [lacks_python(), lacks_node(), lacks_go(), lacks_clippy(), lacks_rustfmt()]
    if any(lacking):
        raise InstallError(f"some tests need toolchains that are missing: {'; '.join(filter(None, lacking))}")


def lacks_python() -> str | None:
    has_venv = output(sys.executable, "-c", "import ensurepip, venv") is not None
    return None if has_venv else "Python has no venv (Debian: apt-get install python3-venv)"


def lacks_node() -> str | None:
    is_recent = version("node", "--version") >= (20, 0) and shutil.which("npm")
    return None if is_recent else "no Node 20 or later with npm (https://nodejs.org/en/download)"


def lacks_go() -> str | None:
    return None if version("go", "version") >= (1, 23) else "no Go 1.23 or later (https://go.dev/doc/install)"


def lacks_clippy() -> str | None:
    return None if output("cargo", "clippy", "--version") else "no clippy (rustup component add clippy)"


def lacks_rustfmt() -> str | None:
    return None if output("cargo", "fmt", "--version") else "no rustfmt (rustup component add rustfmt)"


def version(*command: str) -> tuple[int, int]:
    """The major and minor version that a program prints; zeros if it is missing."""
    found = re.search(r"(\d+)\.(\d+)", output(*command) or "")
    return (int(found[1]), int(found[2])) if found else (0, 0)


def output(*command: str) -> str | None:
    """What a program prints, or None if it is missing or fails."""
    if not shutil.which(command[0]):
        return None
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    return ran.stdout if ran.returncode == 0 else None
