"""Builds and installs the programs of the comparisons, under target/."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TOOLS = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").resolve() / "tools"

# A first dist build takes minutes on two cores; what takes longer than this hangs.
STEP_TIMEOUT_S = 3600.0


class BuildError(Exception):
    """The environment of the comparison could not be built."""


def conda(package: str, version: str, program: str) -> Path:
    """Returns a program from conda-forge, or without micromamba the one on the PATH."""
    prefix = TOOLS / f"{package}-{version}"
    if not (prefix / "bin" / program).exists():
        if not shutil.which("micromamba"):
            if found := shutil.which(program):
                return Path(found)
            raise BuildError(f"{program} is missing: install it, or install micromamba so that it can be downloaded")
        step(package, ["micromamba", "create", "-qy", "-p", str(prefix), "-c", "conda-forge", f"{package}={version}"])
    return prefix / "bin" / program


def valkey(program: str) -> Path:
    return conda("valkey-server", "9.1", program)


def target_folder() -> Path:
    command = ["cargo", "metadata", "--format-version", "1", "--no-deps", "--locked"]
    printed = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, timeout=STEP_TIMEOUT_S).stdout
    return Path(json.loads(printed)["target_directory"])


def existing(path: Path) -> Path:
    if not path.exists():
        raise BuildError(f"{path} is missing: build it first")
    return path


def step(name: str, command: list[str], folder: Path = ROOT, **variables: str) -> None:
    print(f"{name}: {' '.join(command)}", file=sys.stderr, flush=True)
    ended = subprocess.run(command, cwd=folder, env={**os.environ, **variables}, stdout=sys.stderr, timeout=STEP_TIMEOUT_S)
    if ended.returncode != 0:
        raise BuildError(f"{name}: failed, see above")


def digest(file: Path) -> str:
    return hashlib.sha256(file.read_bytes()).hexdigest()


def up_to_date(folder: Path, source: Path) -> bool:
    stamp = folder / "made-from"
    return stamp.exists() and stamp.read_text() == digest(source)


def mark(folder: Path, source: Path) -> None:
    (folder / "made-from").write_text(digest(source))
