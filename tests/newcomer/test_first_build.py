"""The README's commands share one unoptimized build, and its packages install as the manual says."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from builder.binaries import DEV_SELECTION, WITHOUT_PYTHON
from builder.toolchains import lacks_node
from cluster import ROOT, Cluster

from runner.quick import BUILD

# A user's shell has none of the runner's variables.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("QUORATE_", "NAPI_"))}


def run(*command, cwd=ROOT, **variables):
    result = subprocess.run(command, cwd=cwd, env=ENVIRONMENT | variables, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
    return result


def artifacts(*command, **variables):
    """Whether Cargo found each file up to date. A library's file name has a hash of its features and dependencies."""
    messages = map(json.loads, run(*command, "--locked", "--message-format=json", **variables).stdout.splitlines())
    files = {file: message["fresh"] for message in messages for file in message.get("filenames", [])}
    # Cargo drops the hash from the .rlib of a selected package, but not from its .rmeta.
    return {file: is_fresh for file, is_fresh in files.items() if not file.endswith(".rlib")}


def block(page, language, containing):
    blocks = re.findall(rf"^```{language}\n(.*?)^```", (ROOT / page).read_text(), re.DOTALL | re.MULTILINE)
    return next(code for code in blocks if containing in code)


@pytest.fixture(scope="module")
def packages(tmp_path_factory):
    folder = tmp_path_factory.mktemp("packages")
    assert "unoptimized" in run("packaging/build", "--dev", "--out", folder).stderr
    return folder


def test_the_tests_enable_no_further_features_in_the_dependencies_of_cargo_run():
    def crates(*selection):
        tree = run("cargo", "tree", "--locked", "--prefix=none", "--format={p} {f}", *selection).stdout
        return {line.removesuffix(" (*)") for line in tree.splitlines() if line}

    first = crates("--edges=normal,build")
    assert len(first) > 100
    assert first - crates("--workspace") == set(), "enable the features that differ in workspace-hack/Cargo.toml"


@pytest.mark.long
def test_the_tests_and_the_packages_reuse_the_build_of_cargo_run():
    first = artifacts("cargo", "build", "--bin=quorate")
    tests = artifacts(*BUILD, **WITHOUT_PYTHON)
    packaged = artifacts("cargo", "build", *DEV_SELECTION, **WITHOUT_PYTHON)
    assert len(first) > 100
    advice = "enable the features that differ in workspace-hack/Cargo.toml"
    assert [Path(file).name for file in first if not tests.get(file)] == [], advice
    assert [Path(file).name for file, is_fresh in packaged.items() if not (is_fresh and file in tests)] == [], advice


@pytest.mark.long
def test_the_first_build_prints_no_warning():
    assert "warning" not in run("cargo", "build", "--locked", "--bin=quorate").stderr


@pytest.mark.long
def test_the_example_in_the_readme_runs(packages, tmp_path):
    build, _, install = block("README.md", "sh", "pip install").partition("\n")
    assert build == "packaging/build --dev python"
    (tmp_path / "dev-packages").symlink_to(packages)
    run("sh", "-ec", install.replace("python3", f"'{sys.executable}'"), cwd=tmp_path)
    with Cluster(3) as cluster:
        example = block("README.md", "python", "import quorate").replace("127.0.0.1:7601", cluster.endpoints)
        assert run(tmp_path / ".venv/bin/python", "-c", example, cwd=tmp_path).stdout == "b'blue'\n"
        get = [tmp_path / ".venv/bin/quorate", "kv", "get", "color", "--level=all", f"--endpoints={cluster.endpoints}"]
        assert run(*get).stdout.strip() == "green"
    assert not list(packages.glob("*manylinux*"))


@pytest.mark.long
@pytest.mark.skipif(bool(lacks_node()), reason="needs Node")
def test_the_documented_npm_install_does_not_break_npm_ci_on_another_platform(packages, tmp_path):
    (tmp_path / "dist").symlink_to(packages)
    (tmp_path / "package.json").write_text("{}")
    options = {"cwd": tmp_path, "npm_config_offline": "true", "npm_config_cache": str(tmp_path / "cache")}
    run("sh", "-ec", block("docs/install.md", "sh", "npx").replace("quorate dev", "quorate --version"), **options)
    run("node", "--eval", "require('quorate')", **options)

    (tmp_path / "mac.js").write_text("Object.defineProperty(process, 'platform', { value: 'darwin' });")
    run("npm", "ci", NODE_OPTIONS="--require ./mac.js", **options)
    assert [path.name for path in tmp_path.glob("node_modules/quorate*")] == ["quorate"]
