"""Installs the pinned build tools into a virtual environment in the target directory."""

import sys
from functools import cache
from pathlib import Path

from .project import ROOT, TARGET_DIRECTORY, run

REQUIREMENTS = ROOT / "packaging/requirements.txt"
ENVIRONMENT = TARGET_DIRECTORY / "packaging/tools"


@cache
def tool(name: str) -> Path:
    """Returns the path of a tool, after installing it. Only the first installation needs a package index."""
    stamp = ENVIRONMENT / "installed"
    inputs = f"{ENVIRONMENT}\n{sys.version}\n"
    if not stamp.exists() or stamp.read_text() != inputs:
        run(sys.executable, "-m", "venv", "--clear", ENVIRONMENT)
        stamp.write_text(inputs)
    # Development packages need only maturin, and should not wait for Zig's large download.
    wanted = [f"--constraint={REQUIREMENTS}", name] if name == "maturin" else [f"--requirement={REQUIREMENTS}"]
    run(ENVIRONMENT / "bin/python", "-m", "pip", "install", "--disable-pip-version-check", *wanted)
    return ENVIRONMENT / "bin" / name
