"""The system packages that tests use: finds those that are missing, and installs them on Debian and Ubuntu."""

import os
import shlex
import shutil
import subprocess
from collections.abc import Mapping

# A program or file, and the Debian package that has it.
DEFAULT_TIER = {
    "chromium": "chromium",
    "curl": "curl",
    "go": "golang-go",
    "mkfs.ext4": "e2fsprogs",
    "promtool": "prometheus",
    "shellcheck": "shellcheck",
    "strace": "strace",
    "tc": "iproute2",
}
ALL = DEFAULT_TIER | {
    "/usr/include/capnp/ez-rpc.h": "libcapnp-dev",
    "c++": "g++",
    "capnp": "capnproto",
    "etcd": "etcd-server",
    "haproxy": "haproxy",
    "mkfs.btrfs": "btrfs-progs",
    "prometheus": "prometheus",
    "redis-server": "redis-server",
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


def works(*command: str) -> bool:
    """Whether a program is there and exits with 0."""
    found = shutil.which(command[0])
    return found is not None and subprocess.run(command, capture_output=True, check=False).returncode == 0
