"""Follows docs/install.md for Python and Node in an empty directory, with no Rust, no registry and no checkout."""

import os
import re
import shutil
import signal
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

import pytest
from support import ROOT, TIMEOUT_SECONDS, VERSION, free_port, run, until

# The promise made to new users, from an empty directory to the first read. It normally takes a few seconds.
LIMIT_SECONDS = 60

PIP_ALL = "pip install --no-index --find-links dist 'quorate[server]'"
PIP_CLIENT = "pip install --no-index --find-links dist quorate"
NPM_ALL = "npm install ./dist/quorate-[0-9]*.tgz\nnpm install --save-optional ./dist/quorate-[dls]*.tgz"
NPM_CLIENT = "npm install ./dist/quorate-[0-9]*.tgz\nnpm install --save-optional ./dist/quorate-[dl]*.tgz"

PYTHON_PROGRAM = """
from quorate.testing import LocalCluster
with LocalCluster(nodes=3) as cluster, cluster.client(timeout=30, attempt_timeout=10) as db:
    db.put("greeting", "hello")
    print(db.get("greeting").value.decode())
"""

NODE_PROGRAM = """
import { LocalCluster } from 'quorate/testing';
const cluster = await LocalCluster.start({ nodes: 3 });
const db = await cluster.client({ timeoutMs: 30000, attemptTimeoutMs: 10000 });
await db.put('greeting', 'hello');
console.log(String((await db.get('greeting')).value));
await db.close();
await cluster.close();
"""


@dataclass(frozen=True)
class Project:
    directory: Path
    environment: dict[str, str]

    def shell(self, script: str, code: int = 0) -> subprocess.CompletedProcess[str]:
        return run("sh", "-ec", script, cwd=self.directory, env=self.environment, code=code)

    def pip(self, command: str) -> None:
        self.shell(f"python3 -m venv .venv; . .venv/bin/activate; {command}")

    def npm(self, command: str) -> None:
        self.shell(f"npm init --yes; {command}")


@pytest.fixture
def project(dist: Path, tmp_path: Path) -> Project:
    directory, programs = tmp_path / "project", tmp_path / "bin"
    shutil.copytree(dist, directory / "dist")
    (directory / "program.py").write_text(PYTHON_PROGRAM)
    (directory / "program.mjs").write_text(NODE_PROGRAM)
    programs.mkdir()
    (programs / "python3").symlink_to(Path(sys.executable).resolve())
    for name in ("sh", "node", "npm", "npx"):
        (programs / name).symlink_to(shutil.which(name) or pytest.skip(f"{name} is not installed"))
    # With an empty cache, npm's offline mode fails on any attempt to use a registry.
    environment = {"PATH": str(programs), "HOME": str(tmp_path), "TMPDIR": str(tmp_path), "npm_config_offline": "true"}
    return Project(directory, environment)


@pytest.mark.parametrize("command", [PIP_ALL, PIP_CLIENT, NPM_ALL, NPM_CLIENT])
def test_the_install_page_shows_the_tested_command(command: str) -> None:
    assert f"\n{command}\n" in (ROOT / "docs/install.md").read_text()


def test_python_goes_from_nothing_to_a_cluster_within_a_minute(project: Project) -> None:
    start = time.monotonic()
    project.pip(PIP_ALL)
    # The environment is not activated, so the server is not on PATH.
    assert project.shell(".venv/bin/python program.py").stdout == "hello\n"
    assert time.monotonic() - start < LIMIT_SECONDS
    project.shell(f".venv/bin/quorate dev --port {free_port()} --nodes 1 --exit-after-demo")
    assert project.shell(".venv/bin/python -m quorate --version").stdout.startswith(f"quorate {VERSION}")


def test_python_finds_a_server_installed_into_a_target_directory(project: Project) -> None:
    project.pip(f"{PIP_ALL} --target vendor")
    assert project.shell("PYTHONPATH=vendor .venv/bin/python program.py").stdout == "hello\n"


def test_node_goes_from_nothing_to_a_cluster_within_a_minute(project: Project) -> None:
    start = time.monotonic()
    project.npm(NPM_ALL)
    assert project.shell("node program.mjs").stdout == "hello\n"
    assert time.monotonic() - start < LIMIT_SECONDS
    project.shell(f"npx quorate dev --port {free_port()} --nodes 1 --exit-after-demo")
    assert project.shell("npm ci >/dev/null; npx quorate --version").stdout.startswith(f"quorate {VERSION}")


def test_the_python_client_installs_without_the_server(project: Project, prefix: Path) -> None:
    project.pip(PIP_CLIENT)
    assert not (project.directory / ".venv/bin/quorate").exists()
    assert "install the quorate-server wheel" in project.shell(".venv/bin/python program.py", code=1).stderr
    assert "install the quorate-server wheel" in project.shell(".venv/bin/python -m quorate dev", code=1).stderr
    assert project.shell(f"PATH={prefix}/bin .venv/bin/python program.py").stdout == "hello\n"


def test_the_node_client_installs_without_the_server(project: Project, prefix: Path) -> None:
    project.npm(NPM_CLIENT)
    assert not list(project.directory.glob("node_modules/quorate-server*"))
    message = "the Quorate server is not installed: install the quorate-server-"
    assert project.shell("npx quorate dev", code=127).stderr.startswith(f"quorate: {message}")
    assert message in project.shell("npx --call 'node program.mjs'", code=1).stderr
    assert project.shell(f"PATH=$PATH:{prefix}/bin; node program.mjs").stdout == "hello\n"
    # A global install puts the launcher itself on PATH, possibly ahead of the server.
    path = f"$PWD/node_modules/quorate/launcher:$PATH:{prefix}/bin"
    assert project.shell(f"PATH={path}; quorate --version").stdout.startswith(f"quorate {VERSION}")


def test_the_node_package_has_its_adapters_but_installs_no_framework(project: Project) -> None:
    project.npm(NPM_CLIENT)
    for load in ("require", "import"):
        print_name = f"Promise.resolve({load}('quorate/keyv')).then((module) => console.log(module.KeyvQuorate.name))"
        assert project.shell(f'node -e "{print_name}"').stdout == "KeyvQuorate\n"
        failure = project.shell(f"node -e \"{load}('quorate/express-session')\"", code=1)
        assert "Cannot find module 'express-session'" in failure.stderr


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_the_npm_launcher_passes_on_signals_and_exit_codes(project: Project, number: signal.Signals) -> None:
    project.npm(NPM_ALL)
    project.shell("npx quorate no-such-command", code=2)
    log = project.directory / "log"
    command = ["node_modules/.bin/quorate", "serve", "--listen", f"127.0.0.1:{free_port()}"]
    command += ["--set", "any_filesystem=true"]
    with log.open("w") as stderr:
        node = subprocess.Popen(command, cwd=project.directory, env=project.environment, stderr=stderr, process_group=0)
    try:
        until("the node is serving", lambda: re.search(r"\bserving\b", log.read_text()))
        # A terminal sends Ctrl-C to the whole process group, and a supervisor sends SIGTERM to one process.
        (os.killpg if number == signal.SIGINT else os.kill)(node.pid, number)
        assert node.wait(TIMEOUT_SECONDS) == 0
    finally:
        node.kill()
    assert "second signal" not in log.read_text()
