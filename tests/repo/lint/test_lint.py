"""Runs the lint job, with the real tools, on small temporary repositories."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

# These start the real tools two dozen times. The CI tier runs them on the repository itself.
pytestmark = pytest.mark.long

RUN = Path(__file__).resolve().with_name("run")
# Shared with the real job, so that the tools are installed once.
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or RUN.parents[3] / "target").resolve()

UNTYPED_PYTHON = "def double(x):\n    return x * 2\n"
UNTYPED_JAVASCRIPT = "export function double(x) {\n  return x * 2;\n}\n"
# For each check: a file name, contents that fail it, and the rule that they break.
BAD = {
    "ruff": ("bad file.py", "import os\n", "F401"),
    "mypy": ("bad file.py", UNTYPED_PYTHON, "no-untyped-def"),
    "biome": ("bad file.ts", "debugger;\n", "noDebugger"),
    "tsc": ("server/gateways/http/src/console/bad file.js", UNTYPED_JAVASCRIPT, "TS7006"),
    "shellcheck": ("bad script", "#!/usr/bin/env bash\necho $1\n", "SC2086"),
}


def lint(root, files, *arguments, exempt=(), **environment):
    """Returns the exit code and the output of the job in a new repository with these files."""
    subprocess.run(["git", "init", "--quiet", root], check=True)
    for name, text in {**files, "tests/repo/lint/exempt.txt": "\n".join(exempt)}.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    result = subprocess.run(
        [sys.executable, RUN, "--root", root, *arguments],
        env={**os.environ, "CARGO_TARGET_DIR": str(TARGET), **environment},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    if "SKIPPED: " in result.stdout and "PATH" not in environment:
        pytest.skip(result.stdout)
    return result.returncode, result.stdout


@pytest.mark.parametrize("check", BAD)
def test_a_bad_new_file_fails(tmp_path, check):
    name, text, rule = BAD[check]
    code, output = lint(tmp_path, {name: text}, check)
    assert code == 1 and rule in output and name in output, output


@pytest.mark.parametrize("check", BAD)
def test_an_exempt_file_passes_and_nothing_is_installed(tmp_path, check):
    name, text, _ = BAD[check]
    result = lint(tmp_path, {name: text}, check, exempt=[name], CARGO_TARGET_DIR="")
    assert result == (0, f"{check}: no files to check\n")
    assert not (tmp_path / "target").exists()


@pytest.mark.parametrize("check", BAD)
def test_a_test_is_linted_but_not_type_checked(tmp_path, check):
    name, text, _ = BAD[check]
    code, output = lint(tmp_path, {f"tests/{name}": text}, check)
    assert code == (0 if check in ("mypy", "tsc") else 1), output


def test_tooling_below_tests_is_source_but_its_tests_are_not(tmp_path):
    files = {f"tests/support/runner/{name}": UNTYPED_PYTHON for name in ("jobs.py", "test_jobs.py")}
    code, output = lint(tmp_path, files, "mypy")
    assert code == 1 and "runner/jobs.py" in output and "test_jobs.py" not in output, output


@pytest.mark.parametrize(
    ("check", "extension", "old", "new"),
    [
        ("mypy", "py", UNTYPED_PYTHON, "from old import double\n\nprint(double)\n"),
        ("tsc", "mjs", UNTYPED_JAVASCRIPT, "import { double } from './old.mjs';\n\ndouble(process.pid);\n"),
    ],
    ids=["mypy", "tsc"],
)
def test_type_errors_in_an_exempt_import_are_not_reported(tmp_path, check, extension, old, new):
    files = {f"old.{extension}": old, f"new.{extension}": new}
    assert lint(tmp_path, files, check, exempt=[f"old.{extension}"]) == (0, f"{check}: passed on 1 file(s)\n")


@pytest.mark.parametrize(("check", "name", "text"), [("ruff", "a.py", "print( 1 )\n"), ("biome", "a.js", "f( 1 )\n")])
def test_bad_formatting_fails_until_it_is_fixed(tmp_path, check, name, text):
    assert lint(tmp_path, {name: text}, check)[0] == 1
    assert lint(tmp_path, {}, check, "--fix")[0] == 0
    assert lint(tmp_path, {}, check)[0] == 0


def test_a_nested_ruff_configuration_is_ignored(tmp_path):
    files = {"sdk/pyproject.toml": "[tool.ruff.lint]\nselect = []\n", "sdk/new.py": "import os\n"}
    code, output = lint(tmp_path, files, "ruff")
    assert code == 1 and "F401" in output, output


def test_a_stale_exempt_entry_fails(tmp_path):
    code, output = lint(tmp_path, {}, exempt=["moved.py"])
    assert code == 1 and "moved.py" in output, output


def test_a_missing_tool_is_skipped_but_a_failed_installation_fails(tmp_path):
    programs = tmp_path / "bin"
    programs.mkdir()
    (programs / "git").symlink_to(shutil.which("git"))
    code, output = lint(tmp_path, {"a.js": ""}, "biome", PATH=str(programs), CARGO_TARGET_DIR="")
    assert code == 0 and output.startswith("SKIPPED: "), output

    for name in ("node", "npm"):
        (programs / name).write_text("#!/bin/sh\nexit 1\n")
        (programs / name).chmod(0o755)
    code, output = lint(tmp_path, {}, "biome", PATH=str(programs), CARGO_TARGET_DIR="")
    assert code == 1 and "installation failed" in output, output


def test_arguments(tmp_path):
    assert lint(tmp_path, {}, "--list") == (0, "ruff\nmypy\nbiome\ntsc\nshellcheck\n")
    assert lint(tmp_path, {}, "pylint")[0] == 2
