"""Runs the SDKs' test suites against the installed packages, which are linked and assembled unlike a source build.

The examples in the documentation of release 0.4.0 run too, from Git history.
"""

import os
import re
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest
from support import ROOT, TARGET, clean_environment, only, run

from quorate.testing import LocalCluster

RELEASE = "560bcc03"
STAGE = os.environ.get("QUORATE_STAGE", str(TARGET / "ci/quorate-stage"))


@pytest.fixture
def source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("source")
    run("git", "archive", "--output", directory / "source.tar", RELEASE, cwd=ROOT)
    run("tar", "-xf", "source.tar", cwd=directory)
    return directory


@pytest.fixture(scope="module")
def python(dist: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("venv")
    python = directory / "bin/python"
    run(sys.executable, "-m", "venv", directory)
    run(python, "-m", "pip", "install", "--no-index", "--find-links", dist, "quorate[server]")
    entry_points = "import importlib.metadata as m; print(m.entry_points(group='pytest11')['quorate'].value)"
    assert run(python, "-c", entry_points).stdout == "quorate.pytest_plugin\n"
    # Borrows pytest and the optional dependencies from this environment.
    (only(directory, "lib/*/site-packages") / "tools.pth").write_text(sysconfig.get_path("platlib"))
    assert run(python, "-c", "import quorate; print(quorate.__file__)").stdout.startswith(str(directory))
    return python


@pytest.fixture
def project(dist: Path, tmp_path: Path) -> Path:
    project = tmp_path / "project"
    project.mkdir()
    run("npm", "init", "--yes", cwd=project)
    run("npm", "install", "--offline", "--no-audit", *dist.glob("*.tgz"), cwd=project)
    return project


def run_suite(*command: str | Path, cwd: Path, **variables: str) -> None:
    """The server comes from the packages too. Only the scripted nodes of the scenarios are a development build."""
    environment = clean_environment() | {
        "QUORATE_STAGE": STAGE,
        "QUORATE_PROOF": "0.1",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    subprocess.run(command, cwd=cwd, env=environment | variables, check=True)


def test_the_python_suite_passes_with_the_wheels(python: Path) -> None:
    # test_package.py checks the sources.
    options = ["-q", "-p", "no:cacheprovider", "-m", "not long", "--ignore", "tests/test_package.py"]
    run_suite(python, "-m", "pytest", *options, cwd=ROOT / "sdk-python")


def test_the_node_suite_passes_with_the_npm_packages(project: Path) -> None:
    shutil.copytree(ROOT / "sdk-node/test", project / "test")
    shutil.copy(ROOT / "sdk-node/tsconfig.json", project)
    for name in ("docs", "tests"):
        (project.parent / name).symlink_to(ROOT / name)
    for name in ("@types", "typescript"):
        (project / "node_modules" / name).symlink_to(ROOT / "sdk-node/node_modules" / name)
    run("node", "node_modules/typescript/bin/tsc", "--project", "test", cwd=project)
    # Without package.test.mjs, which checks the layout of a source build.
    files = sorted(project.glob("test-dist/*.test.js"))
    assert files
    run_suite("node", "--test", "--test-timeout=300000", *files, cwd=project)


def test_the_documentation_examples_print_what_they_show(source: Path, python: Path, project: Path) -> None:
    """Follows the conventions of tests/repo/documents.rs, which runs the current examples."""
    snippets = source / "tests/repo/snippets"
    pages = re.findall(r'"(.+\.md)"', (snippets / "src/pages.rs").read_text())
    text = "".join((source / page).read_text() for page in pages)
    blocks = re.findall(r"^```(python|js)\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
    assert {language for language, _ in blocks} == {"python", "js"}
    for language, code in blocks:
        print(code)
        with LocalCluster(buckets={"strong": "strong"}, executable=python.with_name("quorate")) as cluster:
            if language == "python":
                file, command, prelude = "block.py", [python, snippets / "block.py", "block.py", "0", "run"], ""
            else:
                file, command, prelude = "block.mjs", ["node", "block.mjs"], ""
                if not re.search("const db =|let cluster", code):
                    prelude = f"const db = await (await import('quorate')).Client.connect('{cluster.endpoints}');\n"
            (project / file).write_text(prelude + code.replace("127.0.0.1:7601", cluster.endpoints))
            output = run(*command, cwd=project, env=clean_environment() | {"QUORATE_ENDPOINTS": cluster.endpoints})
        # Each search consumes the iterator, so this also checks the order.
        lines = map(str.strip, output.stdout.splitlines())
        for expected in re.findall(r"(?:print\(.*  #|console\.log\(.* //) (.*)", code):
            assert expected in lines, output.stdout
