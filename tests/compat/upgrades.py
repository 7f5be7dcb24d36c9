"""What the tests of upgrades share: the steps of an operator, and what they check."""

import json
import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, build_opener

from cluster import WAIT_SECONDS, Cluster, Node, binary

EXIT_UNAVAILABLE, EXIT_MAYBE_APPLIED, EXIT_REFUSED = 6, 7, 8


def previous_release() -> Path:
    """The command of release 0.4.0, which is built from Git history if it is missing."""
    releases = Path(os.environ.get("QUORATE_RELEASES") or Path(binary()).resolve().parents[1] / "releases")
    subprocess.run([Path(__file__).with_name("build-releases"), releases], check=True)
    return releases / "560bcc03/quorate"


class Operator:
    """Runs the command on a cluster, with the token of `token` once that is set."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.token = ""

    def start(self, *arguments: str, via: Node | None = None, program: Path | None = None) -> subprocess.Popen[str]:
        running = [via] if via else [node for node in self.cluster.nodes if node.is_running()]
        variables = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}
        variables |= {"QUORATE_ENDPOINTS": ",".join(node.address for node in running), "QUORATE_TOKEN": self.token}
        command = [program or binary(), *arguments]
        # The command waits that long for a node that is down, unless it is to fail fast.
        command += ["--timeout", "60s"] + ["--fail-fast"] * (not all(node.is_running() for node in self.cluster.nodes))
        return subprocess.Popen(command, env=variables, text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE)

    def run(self, *arguments: str, code: int | None = 0, **options: Any) -> str:
        """Returns the output, followed by the errors."""
        return finish(self.start(*arguments, **options), code)

    def succeeds(self, *arguments: str, via: Node) -> bool:
        process = self.start(*arguments, via=via)
        finish(process, None)
        return process.returncode == 0

    def ask(self, *arguments: str, code: int | None = 0) -> Any:
        process = self.start(*arguments, "--output", "json")
        text = finish(process, code)
        return json.JSONDecoder().raw_decode(text)[0] if text.startswith(("{", "[")) else None

    def state(self) -> tuple[str, int]:
        upgrade = self.ask("upgrade", "status", code=None)
        return upgrade["state"], upgrade["cluster_version"]

    def wait_until_connected(self) -> None:
        running = [node.name for node in self.cluster.nodes if node.is_running()]

        def is_connected() -> bool:
            nodes = [node for node in self.ask("status", code=None) or [] if node["state"] == "serving"]
            up = [sum(peer["state"] == "up" for peer in node["peers"]) for node in nodes]
            return up == [len(running) - 1] * len(running)

        until(f"{running} are connected", is_connected)

    def restart(self, node: Node, program: Path | None = None) -> None:
        """One step of a rolling upgrade, as the manual has it."""
        self.run("node", "drain", node.name, "--wait")
        node.stop()
        node.program = program
        node.start()
        self.wait_until_connected()

    def commit_ring(self) -> None:
        until("there is a plan", lambda: self.ask("ring", "plan")["plan"])
        plan = self.ask("ring", "plan")["plan"]
        self.run("ring", "commit", "--epoch", str(plan["epoch"]), "--plan", plan["hash"], "--wait")

    def load(self, count: int = 200) -> None:
        records = (json.dumps({"key": f"key {at}", "value": f"value {at}"}) + "\n" for at in range(count))
        (self.cluster.folder / "records.jsonl").write_text("".join(records))
        self.run("kv", "load", str(self.cluster.folder / "records.jsonl"), "--level", "all")

    def verify(self) -> None:
        self.run("kv", "verify", str(self.cluster.folder / "records.jsonl"), "--level", "all")


def finish(process: subprocess.Popen[str], code: int | None) -> str:
    text = "".join(process.communicate(timeout=2 * WAIT_SECONDS))
    assert code in (None, process.returncode), f"{process.args} ended with {process.returncode}:\n{text}"
    return text


def until(what: str, is_so: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not is_so():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.1)


def format_of(node: Node) -> int:
    return int((node.data / "data/FORMAT").read_text().split()[-1])


def fetch(node: Node, path: str) -> str:
    with build_opener(ProxyHandler({})).open(node.url + path, timeout=WAIT_SECONDS) as response:
        return str(response.read().decode())
