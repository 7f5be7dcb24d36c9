"""Finds missing or outdated toolchains before a build starts, for `packaging/build` and `tests/run`.

Each `lacks_` function returns what is wrong and how to fix it, or None.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys

from .project import ROOT, RUST_VERSION

NODE_VERSION = "26"


def lacks_compilers() -> str | None:
    advice = "install or update it with rustup (https://rustup.rs)"
    rustc = os.environ.get("RUSTC") or "rustc"
    rust = lacks("Rust", RUST_VERSION, advice, "cargo", "-V") or lacks("Rust", RUST_VERSION, advice, rustc, "-V")
    return "; ".join(filter(None, [rust, lacks_c_compiler()])) or None


def lacks_c_compiler() -> str | None:
    # On macOS, `cc` exists but fails until the command line tools are installed.
    if output(*shlex.split(os.environ.get("CC") or "cc"), "--version") is not None:
        return None
    return "a C compiler is required (Debian: apt-get install build-essential; macOS: xcode-select --install)"


def lacks_python() -> str | None:
    if output(sys.executable, "-c", "import ensurepip, venv") is not None:
        return None
    return "Python's venv module is required (Debian: apt-get install python3-venv)"


def lacks_node() -> str | None:
    advice = "install it from https://nodejs.org/en/download"
    npm = None if shutil.which("npm") else f"npm is required: {advice}"
    return lacks("Node", NODE_VERSION, advice, "node", "--version") or npm


def lacks(name: str, minimum: str, advice: str, *command: str) -> str | None:
    """Compares the major and minor version that `command` prints with the minimum."""
    found = re.search(r"\d+\.\d+", output(*command) or "")
    if found and list(map(int, found[0].split("."))) >= list(map(int, minimum.split("."))):
        return None
    state = f"is version {found[0]}" if found else "was not found"
    return f"{name} {minimum} or later is required, but {command[0]} {state}: {advice}"


def output(*command: str) -> str | None:
    """What a program prints, or None if it is missing or fails."""
    if not shutil.which(command[0]):
        return None
    # Version managers choose a toolchain by directory.
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    return ran.stdout if ran.returncode == 0 else None
