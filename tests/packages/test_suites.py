"""Runs the SDKs' test suites against the installed packages, which are linked and assembled unlike a source build.

The SDK suites, adapter suites and documentation examples of releases 0.2.0 and 0.3.0 run too, from Git history,
except for the tests of behavior that has changed. The adapter suites of 0.2.0 run with the option for strict writes, as
the upgrade guide advises.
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

RELEASES = ["bab6b04b", "5880542b"]
STAGE = os.environ.get("QUORATE_STAGE", str(TARGET / "ci/quorate-stage"))

# The released tests that assert behavior which the changelog lists as changed.
OUTDATED_PYTHON_TESTS = [
    "test_a_buffer_of_other_items_is_its_bytes",
    "test_keys_and_values_are_anything_bytes_like",
    "test_json_sorts_keys_as_strings",
    "test_a_full_cache_that_does_not_evict_skips_all_writes_but_increments",
    "test_a_cache_that_is_full_of_tombstones_skips_writes_until_the_node_returns",
    "test_a_request_saves_only_its_own_changes_and_a_removal_wins",
    # These put a cache and sessions into one bucket, or count all keys.
    "test_the_last_flash_of_a_permanent_flask_session_is_not_a_logout",
    "test_adapters_work_without_the_primary_region_and_its_logout_wins_afterwards",
]
OUTDATED_NODE_TESTS = [
    "dates, undefined and shared objects are written as by JSON.stringify",
    "stores keys at, around and far beyond the length limit",
    "skips an oversized value and deletes the old one",
    "warns and works if its options are",
]
WITHOUT_OUTDATED = ["-k", " and ".join(f"not {name}" for name in OUTDATED_PYTHON_TESTS)]

STRICT_WRITES_PLUGIN = """
import functools, quorate.cachelib, quorate.django

def strict(self, location, params, init=quorate.django.Cache.__init__):
    init(self, location, params | {"OPTIONS": params.get("OPTIONS", {}) | {"strict_writes": True}})

quorate.django.Cache.__init__ = strict
quorate.cachelib.Cache.__init__ = functools.partialmethod(quorate.cachelib.Cache.__init__, strict_writes=True)
"""

STRICT_WRITES_SETUP = """
import { vi } from 'vitest';

vi.mock('quorate/keyv', async (original) => ({
  KeyvQuorate: class extends (await original()).KeyvQuorate {
    constructor(cluster, options) {
      super(cluster, { ...options, strictWrites: true });
    }
  },
}));
"""

STRICT_WRITES_CONFIG = """
import released from './vitest.config.ts';

export default { test: { ...released.test, setupFiles: './strict-writes.js' } };
"""

adapter_releases = pytest.mark.parametrize(
    ("source", "strict_writes"), [(release, release == "bab6b04b") for release in RELEASES], indirect=["source"]
)


@pytest.fixture(params=["current", *RELEASES])
def source(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    if request.param == "current":
        return ROOT
    directory = tmp_path_factory.mktemp("source")
    run("git", "archive", "--output", directory / "source.tar", request.param, cwd=ROOT)
    run("tar", "-xf", "source.tar", cwd=directory)
    # A bucket that evicts now refuses deletion protection.
    scenarios, protection = directory / "tests/clients/scenarios/scenarios.json", '"deletion_protection": true'
    scenarios.write_text(scenarios.read_text().replace(protection, f'"when_full": "reject", {protection}'))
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


def without(names: list[str]) -> str:
    """A JavaScript pattern for all other tests. Node 20 has no option that skips tests by name."""
    return f"^(?!.*({'|'.join(names)}))"


def run_suite(*command: str | Path, cwd: Path, **variables: str) -> None:
    """The server comes from the packages too. Only the scripted nodes of the scenarios are a development build."""
    environment = clean_environment() | {
        "QUORATE_STAGE": STAGE,
        "QUORATE_PROOF": "0.1",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    subprocess.run(command, cwd=cwd, env=environment | variables, check=True)


def test_the_python_suite_passes_with_the_wheels(source: Path, python: Path) -> None:
    # test_package.py checks the sources.
    options = ["-q", "-p", "no:cacheprovider", "-m", "not long", "--ignore", "tests/test_package.py"]
    options += [] if source == ROOT else WITHOUT_OUTDATED
    run_suite(python, "-m", "pytest", *options, cwd=source / "sdk-python")


def test_the_node_suite_passes_with_the_npm_packages(source: Path, project: Path) -> None:
    shutil.copytree(source / "sdk-node/test", project / "test")
    shutil.copy(source / "sdk-node/tsconfig.json", project)
    for name in ("docs", "tests"):
        (project.parent / name).symlink_to(source / name)
    for name in ("@types", "typescript"):
        (project / "node_modules" / name).symlink_to(ROOT / "sdk-node/node_modules" / name)
    run("node", "node_modules/typescript/bin/tsc", "--project", "test", cwd=project)
    # Without package.test.mjs, which checks the layout of a source build.
    files = sorted(project.glob("test-dist/*.test.js"))
    assert files
    options = [] if source == ROOT else [f"--test-name-pattern={without(OUTDATED_NODE_TESTS)}"]
    run_suite("node", "--test", "--test-timeout=300000", *options, *files, cwd=project)


@adapter_releases
def test_the_released_python_adapter_suites_pass(source: Path, strict_writes: bool, python: Path) -> None:
    options = ["-q", "-p", "no:cacheprovider", *WITHOUT_OUTDATED]
    if strict_writes:
        (source / "strict_writes.py").write_text(STRICT_WRITES_PLUGIN)
        options += ["-p", "strict_writes"]
    # These two test example applications, which use no adapter.
    examples = ("test_shop.py", "test_search_mirror.py")
    files = sorted(file for file in source.glob("tests/adapters/test_*.py") if file.name not in examples)
    assert files
    variables = {"QUORATE_BINARY": str(python.with_name("quorate")), "CARGO_TARGET_DIR": str(TARGET)}
    # Each file configures Django, which a process can do only once.
    for file in files:
        run_suite(python, "-m", "pytest", *options, file, cwd=source, **variables)


@adapter_releases
def test_the_released_node_adapter_suites_pass(source: Path, strict_writes: bool, project: Path, prefix: Path) -> None:
    suite = shutil.copytree(source / "tests/adapters/node", project / "adapters")
    run_suite("npm", "ci", "--no-audit", "--no-fund", cwd=suite)
    # The suite copies a package that contains its addon, as a source build does.
    package = project / "node_modules/quorate"
    shutil.copy(only(project, "node_modules/**/quorate.*.node"), package)
    options = ["--testNamePattern", without(OUTDATED_NODE_TESTS)]
    if strict_writes:
        (suite / "strict-writes.js").write_text(STRICT_WRITES_SETUP)
        (suite / "strict.config.js").write_text(STRICT_WRITES_CONFIG)
        options += ["--config", "strict.config.js"]
    variables = {"QUORATE_BINARY": str(prefix / "bin/quorate"), "QUORATE_NODE_PACKAGE": str(package)}
    run_suite("npm", "test", "--", *options, cwd=suite, **variables)


@pytest.mark.parametrize("source", RELEASES, indirect=True)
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
