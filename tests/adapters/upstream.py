"""Fetches the test suites that frameworks publish in their source packages. They stay out of the repository."""

import fcntl
import importlib.metadata
import os
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from cluster import ROOT

FOLDER = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target") / "upstream"


def fetch_tests(package: str) -> Path:
    """Returns the `tests` folder of the installed version of a package, which requirements.txt pins."""
    version = importlib.metadata.version(package)
    tests = FOLDER / f"{package}-{version}"
    FOLDER.mkdir(parents=True, exist_ok=True)
    with (FOLDER / f"{package}.lock").open("w") as lock, tempfile.TemporaryDirectory(dir=FOLDER) as scratch:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not tests.exists():
            pip = [sys.executable, "-m", "pip", "download", "--quiet", "--disable-pip-version-check", "--no-deps"]
            subprocess.run([*pip, f"--no-binary={package}", f"--dest={scratch}", f"{package}=={version}"], check=True)
            (download,) = Path(scratch).iterdir()
            with tarfile.open(download) as archive:
                members = [member for member in archive if Path(member.name).parts[1:2] == ("tests",)]
                archive.extractall(scratch, members)
            (extracted,) = Path(scratch).glob("*/tests")
            extracted.rename(tests)
    return tests
