"""Helpers for the package tests: commands in a clean environment, polling, and pinned tools from conda-forge."""

import os
import shutil
import socket
import subprocess
import time
import tomllib
from collections.abc import Callable, Mapping
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").resolve()
VERSION: str = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]

TIMEOUT_SECONDS = 120


def clean_environment() -> dict[str, str]:
    """This process's environment without the variables that point tests at a development build."""
    prefixes = ("QUORATE_", "NAPI_", "PYTHONPATH")
    return {name: value for name, value in os.environ.items() if not name.startswith(prefixes)}


def run(
    *command: str | Path, cwd: Path | None = None, env: Mapping[str, str] | None = None, code: int | None = 0
) -> subprocess.CompletedProcess[str]:
    """Runs a command and checks its exit code, unless `code` is None."""
    result = subprocess.run(
        command,
        cwd=cwd,
        env=clean_environment() if env is None else env,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_SECONDS,
    )
    assert code in (None, result.returncode), f"{command}: code {result.returncode}\n{result.stdout}{result.stderr}"
    return result


def until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.1)


def only(directory: Path, pattern: str) -> Path:
    (path,) = directory.glob(pattern)
    return path


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def require(*programs: str, root: bool = False) -> None:
    if missing := [program for program in programs if not shutil.which(program)]:
        pytest.skip(f"not installed: {', '.join(missing)} (tests/run --all --install)")
    if root and (os.geteuid() != 0 or run("unshare", "--mount", "--net", "true", code=None).returncode != 0):
        pytest.skip("running containers requires root and permission to create namespaces")


def conda_tool(name: str, version: str) -> Path:
    """Installs a program that Debian lacks into the target directory. Without micromamba, the one on PATH is used."""
    prefix = TARGET / "tools" / f"{name}-{version}"
    if not (prefix / "bin" / name).exists():
        if not shutil.which("micromamba"):
            return Path(shutil.which(name) or pytest.skip(f"neither {name} nor micromamba is installed"))
        run("micromamba", "create", "--quiet", "--yes", "--prefix", prefix, "-c", "conda-forge", f"{name}={version}")
    return prefix / "bin" / name
