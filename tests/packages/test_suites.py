"""Runs the SDKs' test suites against the installed packages, which are linked and assembled unlike a source build."""

import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

from support import ROOT, TARGET, clean_environment, only, run


def run_suite(*command: str | Path, cwd: Path) -> None:
    """The server comes from the packages too. Only the scripted nodes of the scenarios are a development build."""
    environment = clean_environment() | {
        "QUORATE_STAGE": os.environ.get("QUORATE_STAGE", str(TARGET / "debug/quorate-stage")),
        "QUORATE_PROOF": "0.1",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    subprocess.run(command, cwd=cwd, env=environment, check=True)


def test_the_python_suite_passes_with_the_wheels(dist: Path, tmp_path: Path) -> None:
    python = tmp_path / "bin/python"
    run(sys.executable, "-m", "venv", tmp_path)
    run(python, "-m", "pip", "install", "--no-index", "--find-links", dist, "quorate[server]")
    entry_points = "import importlib.metadata as m; print(m.entry_points(group='pytest11')['quorate'].value)"
    assert run(python, "-c", entry_points).stdout == "quorate.pytest_plugin\n"
    # Borrows pytest and the optional dependencies from this environment.
    (only(tmp_path, "lib/*/site-packages") / "tools.pth").write_text(sysconfig.get_path("platlib"))
    assert run(python, "-c", "import quorate; print(quorate.__file__)").stdout.startswith(str(tmp_path))
    # test_package.py checks the sources.
    options = ["-q", "-p", "no:cacheprovider", "-m", "not long", "--ignore", "tests/test_package.py"]
    run_suite(python, "-m", "pytest", *options, cwd=ROOT / "sdk-python")


def test_the_node_suite_passes_with_the_npm_packages(dist: Path, tmp_path: Path) -> None:
    source, project = ROOT / "sdk-node", tmp_path / "project"
    shutil.copytree(source / "test", project / "test")
    shutil.copy(source / "tsconfig.json", project)
    for name in ("docs", "tests"):
        (tmp_path / name).symlink_to(ROOT / name)
    run("npm", "init", "--yes", cwd=project)
    run("npm", "install", "--offline", "--no-audit", *dist.glob("*.tgz"), cwd=project)
    for name in ("@types", "typescript"):
        (project / "node_modules" / name).symlink_to(source / "node_modules" / name)
    run("node", "node_modules/typescript/bin/tsc", "--project", "test", cwd=project)
    # Without package.test.mjs, which checks the layout of a source build.
    files = sorted(project.glob("test-dist/*.test.js"))
    assert files
    run_suite("node", "--test", "--test-timeout=300000", *files, cwd=project)
