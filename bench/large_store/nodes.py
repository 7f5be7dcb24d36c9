"""Starts and stops nodes on loopback, and reads their counters."""

import json
import os
import re
import socket
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Self
from urllib.request import ProxyHandler, build_opener

import harness

from . import memory

# Fixed, because the loaded directories contain the nodes' addresses.
BASE_PORT, BASE_HTTP_PORT = 7850, 7870

POLL_SECONDS = 0.1

# Only a hang takes this long.
TIMEOUT_SECONDS = 3600

HTTP = build_opener(ProxyHandler({}))


class Node:
    def __init__(self, binary: str, folder: Path, number: int, options: list[str], cgroup: Path | None) -> None:
        self.name = f"n{number}"
        self.data, self.log = folder / self.name, folder / f"{self.name}.log"
        self.ports = BASE_PORT + number, BASE_HTTP_PORT + number
        self.address, self.http = (f"127.0.0.1:{port}" for port in self.ports)
        self.cgroup = cgroup
        self.peak_anonymous_bytes = 0
        self.process: subprocess.Popen[bytes] | None = None
        self._command = ["sh", "-c", 'echo $$ > "$0/cgroup.procs" && exec "$@"', str(cgroup)] if cgroup else []
        self._command += [binary, "serve", f"--name={self.name}", f"--data={self.data}", "--until-stdin-closes"]
        # Polling would take CPU time from the other nodes.
        self._command += [f"--listen={self.address}", f"--http={self.http}", "--set=busy_poll=false", *options]

    def start(self) -> None:
        for port in self.ports:
            try:
                socket.create_server(("127.0.0.1", port)).close()
            except OSError as error:
                raise SystemExit(f"{self.name} needs port {port}: {error.strerror}") from None
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self._command, stdin=subprocess.PIPE, stdout=log, stderr=log)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.communicate()
            self.process = None

    def has_exited(self) -> bool:
        """Does not reap the process, so its counters stay readable."""
        assert self.process
        return os.waitid(os.P_PID, self.process.pid, os.WEXITED | os.WNOWAIT | os.WNOHANG) is not None

    def serves(self, path: str) -> bool:
        try:
            HTTP.open(f"http://{self.http}{path}", timeout=TIMEOUT_SECONDS).close()
        except OSError:
            return False
        return True

    def metric(self, name: str) -> float:
        """The sum of `quorate_NAME` over its labels."""
        with HTTP.open(f"http://{self.http}/metrics", timeout=TIMEOUT_SECONDS) as response:
            text = response.read().decode()
        return sum(map(float, re.findall(rf"^quorate_{name}(?:\{{.*\}})? (\S+)", text, re.MULTILINE)))

    def records(self) -> int:
        return int(self.metric("store_records"))

    def cpu_seconds(self) -> float:
        assert self.process
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def io(self, counter: str) -> int:
        assert self.process
        return int(re.findall(rf"{counter}: (\d+)", Path(f"/proc/{self.process.pid}/io").read_text())[0])


class Cluster:
    """The nodes n1, n2, ... in a folder. They are killed at the end of a `with` block."""

    def __init__(self, binary: str, folder: Path, limit: tuple[Path, int] | None = None) -> None:
        """`limit` is the parent of the nodes' cgroups, and each node's memory in bytes."""
        self.binary, self.folder, self._limit = binary, folder, limit
        self.members: list[Node] = []
        # Includes nodes that were replaced.
        self.nodes: list[Node] = []
        # The operations of all client loads.
        self.outcomes: Counter[str] = Counter()
        self._cleanup = ExitStack()
        folder.mkdir(parents=True, exist_ok=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    def open(self, count: int, *options: str) -> None:
        """Starts the founding members, with their data if the folder has it."""
        members = ",".join(f'{{name="n{n}",address="127.0.0.1:{BASE_PORT + n}"}}' for n in range(1, count + 1))
        # Without a version, the founders would reorder their owners during the first measurements.
        founding = f"--set=cluster.members=[{members}]", "--set=cluster.version=5"
        self.start([self.add(*founding, *options) for _ in range(count)])

    def add(self, *options: str) -> Node:
        """Adds a node without starting it."""
        cgroup = self._cleanup.enter_context(memory.limited(*self._limit)) if self._limit else None
        node = Node(self.binary, self.folder, len(self.nodes) + 1, list(options), cgroup)
        self._cleanup.callback(node.kill)
        self.nodes.append(node)
        self.members.append(node)
        return node

    def start(self, nodes: list[Node]) -> None:
        for node in nodes:
            node.start()
        self.wait("nodes are ready", lambda: all(node.serves("/health/ready") for node in nodes))

    def settle(self) -> None:
        """Waits until all members are connected and have had time for their first syncs."""
        peers = len(self.members) - 1
        self.wait("nodes connect", lambda: all(node.metric("peer_up") >= peers for node in self.members))
        time.sleep(harness.SETTLE_SECONDS)

    def stop(self, nodes: Iterable[Node]) -> int:
        """Shuts nodes down gracefully. Returns the bytes that they have written since they started."""
        stopping = {node: node.process for node in nodes if node.process}
        for process in stopping.values():
            process.terminate()
        self.wait("nodes stop", lambda: all(node.has_exited() for node in stopping), exiting=stopping)
        written = sum(node.io("wchar") for node in stopping)
        for node, process in stopping.items():
            if process.wait() != 0:
                raise SystemExit(f"{node.name} exited with {process.returncode}; see {node.log}")
            node.kill()
        return written

    def wait(self, what: str, is_done: Callable[[], object], exiting: Iterable[Node] = ()) -> None:
        """Polls a condition, and samples memory meanwhile. Exits if a node does, as when it exceeds its limit."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            for node in self.members:
                if node.cgroup:
                    node.peak_anonymous_bytes = max(node.peak_anonymous_bytes, memory.anonymous_bytes(node.cgroup))
                if node.process and node not in exiting and node.has_exited():
                    raise SystemExit(f"{node.name} exited with {node.process.wait()} (-9 is an OOM kill): {node.log}")
            if is_done():
                return
            if time.monotonic() > deadline:
                raise SystemExit(f"timed out waiting until {what}; see the logs in {self.folder}")
            time.sleep(POLL_SECONDS)

    def spawn(self, *arguments: str, **streams: Any) -> subprocess.Popen[bytes]:
        """Starts a `quorate` command against the cluster."""
        process = self._cleanup.enter_context(subprocess.Popen(self._command(arguments), **streams))
        self._cleanup.callback(process.kill)
        return process

    def run(self, *arguments: str) -> Any:
        """The JSON output of a short command."""
        return json.loads(harness.output(self._command([*arguments, "--output=json"]), TIMEOUT_SECONDS))

    def finish(self, process: subprocess.Popen[bytes], also: int = 0) -> None:
        """Waits until a command has succeeded, or has exited with `also`."""
        self.wait(f"{process.args!r} ends", lambda: process.poll() is not None)
        if process.returncode not in (0, also):
            details = process.stderr.read().decode() if process.stderr else ""
            raise SystemExit(f"{process.args!r} exited with {process.returncode}\n{details}")

    def _command(self, arguments: Iterable[str]) -> list[str]:
        return [self.binary, *arguments, f"--endpoints={self.members[0].address}", "--timeout=30s"]


def discard_watch_logs(folder: Path) -> None:
    """Nodes that are loaded without a memory limit save larger logs than they ever would with one."""
    for log in folder.glob("*/data/recent-writes"):
        log.unlink()


def store_bytes(data: Path) -> int:
    return sum(file.stat().st_size for file in data.glob("data/shard-*/data.mdb"))
