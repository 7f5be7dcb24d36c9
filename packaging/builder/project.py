"""Facts about the checkout that every package needs, and the helper that runs external tools."""

import os
import subprocess
import tomllib
from collections.abc import Mapping
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET_DIRECTORY = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").resolve()

_WORKSPACE = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]
VERSION: str = _WORKSPACE["version"]
RUST_VERSION: str = _WORKSPACE["rust-version"]
LICENSE: str = _WORKSPACE["license"]

SERVER_SUMMARY = "Server and command-line tool for Quorate, a replicated key-value store"


class BuildError(Exception):
    """A failure that is reported to the user without a traceback."""


def run(*command: str | Path, cwd: Path = ROOT, env: Mapping[str, str] | None = None) -> str:
    """Runs a command and returns its standard output. Standard error goes to the terminal."""
    try:
        result = subprocess.run(command, cwd=cwd, env={**os.environ, **(env or {})}, stdout=subprocess.PIPE, text=True)
    except FileNotFoundError:
        raise BuildError(f"{command[0]} is not installed") from None
    if result.returncode != 0:
        raise BuildError(f"{Path(command[0]).name} exited with code {result.returncode}\n{result.stdout}".strip())
    return result.stdout


def timestamp() -> int:
    """The modification time of packaged files: SOURCE_DATE_EPOCH, or else the time of the last commit."""
    if epoch := os.environ.get("SOURCE_DATE_EPOCH"):
        return int(epoch)
    if (ROOT / ".git").exists():
        return int(run("git", "log", "-1", "--format=%ct"))
    return int((ROOT / "Cargo.toml").stat().st_mtime)
