"""A missing tool, an old tool and an unoptimized build each get one line that says what to do."""

import json
import subprocess
import sys
from itertools import takewhile

import pytest
from cluster import ROOT, WAIT_SECONDS, binary, free_port

VERSIONS = {
    "cargo": "cargo 1.100.0",
    "rustc": "rustc 1.100.0 host: x86_64-unknown-linux-gnu",
    "cc": "cc 12.2.0",
    "node": "v26.0.0",
    "npm": "10.1.0",
}
SCRIPTS = pytest.mark.parametrize("script", ["tests/run", "packaging/build --dev"])


def run_with_tools(folder, script, **versions):
    """Runs a script with fake tools that only know their versions."""
    for name, version in (VERSIONS | versions).items():
        if version:
            (folder / name).write_text(f'#!/bin/sh\ncase "$1" in -*) echo {version};; *) exit 1;; esac\n')
            (folder / name).chmod(0o755)
    command = [sys.executable, *script.split()]
    return subprocess.run(command, cwd=ROOT, env={"PATH": str(folder)}, capture_output=True, text=True)


@SCRIPTS
@pytest.mark.parametrize(
    ("versions", "message"),
    [
        ({"cargo": None}, "cargo was not found: install or update it with rustup"),
        ({"cargo": "cargo 1.65.0"}, "cargo is version 1.65: install or update it with rustup"),
        ({"rustc": "rustc 1.89.0"}, "rustc is version 1.89"),
        ({"cc": None}, "a C compiler is required"),
    ],
)
def test_nothing_starts_without_the_compilers(tmp_path, script, versions, message):
    result = run_with_tools(tmp_path, script, **versions)
    [line] = result.stderr.splitlines()
    assert message in line
    assert result.returncode == 1


@SCRIPTS
@pytest.mark.parametrize("node", [None, "v18.19.0", "v25.9.0"])
def test_an_old_node_is_reported_before_the_build(tmp_path, script, node):
    assert "Node 26 or later is required" in run_with_tools(tmp_path, script, node=node).stderr.splitlines()[0]


@pytest.mark.parametrize("option", ["--out=dist", "--for-registry", "--target=x86_64-apple-darwin", "deb"])
def test_development_packages_cannot_pass_for_a_release(tmp_path, option):
    result = run_with_tools(tmp_path, f"packaging/build --dev {option}")
    assert "error: --dev" in result.stderr
    assert result.returncode == 2


def warning(*arguments):
    command = [binary(), *arguments]
    result = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_SECONDS)
    assert "unoptimized" not in result.stdout
    [line] = (line for line in result.stderr.splitlines() if "unoptimized" in line)
    return line


def test_dev_and_bench_say_that_they_are_unoptimized():
    assert "--release" in warning("dev", "--nodes=1", "--exit-after-demo")
    assert "--release" in warning("bench", f"--endpoints=127.0.0.1:{free_port()}")


def test_serve_says_so_in_the_format_of_its_log(tmp_path):
    options = [f"--listen=127.0.0.1:{free_port()}", f"--data={tmp_path}", "--set=any_filesystem=true"]
    command = [binary(), "serve", *options, "--set=log.format=json", "--until-stdin-closes"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as node:
        startup = takewhile(lambda line: '"serving"' not in line, node.stderr)
        [line] = (line for line in startup if "unoptimized" in line)
    assert "--release" in line
    assert json.loads(line)["level"] == "WARN"
