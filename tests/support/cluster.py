"""Real nodes for tests in Python: processes of the `quorate` binary on loopback ports, which end with the test.

It needs only the standard library, not the Python SDK. Nodes can be killed, frozen and restarted; tests that partition
them use `quorate.testing`.
"""

from __future__ import annotations

import fcntl
import json
import mmap
import os
import random
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from itertools import cycle
from pathlib import Path
from typing import Self
from urllib.request import HTTPSHandler, ProxyHandler, build_opener

ROOT = Path(__file__).resolve().parents[2]
SCHEMA = ROOT / "schema"

# Only a node that hangs takes this long to start or to stop.
WAIT_SECONDS = 120

# The range of `src/ports.rs`: below the ports that the system assigns to connections.
PORTS = range(10_000, 32_000)

# Many tests run side by side, so a node uses little CPU, and a request without a timeout gets the longest one.
SETTINGS: Mapping[str, object] = {
    "workers": 1,
    "shards": 1,
    "busy_poll": False,
    "deadlines.default_ms": 30_000,
    "any_filesystem": True,
    "cluster.secret": "only for tests, long enough",
}

_reservations: list[ExitStack] = []


class Cluster:
    """Nodes n1, n2, ... that serve and are connected inside a `with` block. None may end unless the test ends it.

    `settings` has keys of the configuration file, and overrides `SETTINGS`. `weights` is by node name. With `tls`, the
    CA is `ca.crt` in `folder`. `program` is the command of an earlier release. Nodes are assigned to `zones` in turn.
    """

    def __init__(
        self,
        nodes: int,
        settings: Mapping[str, object] | None = None,
        *,
        weights: Mapping[str, int] | None = None,
        zones: Sequence[str] = (),
        tls: bool = False,
        program: Path | None = None,
    ) -> None:
        self._directory = tempfile.TemporaryDirectory(prefix="quorate-test-", ignore_cleanup_errors=True)
        self.folder = Path(self._directory.name)
        self.nodes = [Node(f"n{number + 1}", self.folder, program, tls=tls) for number in range(nodes)]
        members = [
            {"name": node.name, "address": node.address, "weight": (weights or {}).get(node.name, 100)}
            for node in self.nodes
        ]
        for member, zone in zip(members, cycle(zones)):
            member["zone"] = zone
        if tls:
            self._certs("create-ca")
        for node in self.nodes:
            if tls:
                self.certify(node)
            if program is None:
                # Otherwise the ring would reorder its owners during the test.
                node.settings["cluster.version"] = 5
            node.settings |= {"cluster.members": members, **(settings or {})}

    def __enter__(self) -> Self:
        try:
            for node in self.nodes:
                node.start()
            for node in self.nodes:
                node.wait()
            for node in self.nodes:
                node.wait_for_peers(len(self.nodes) - 1)
        except BaseException:
            self._close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        crashed = [f"{node.name} ended:\n{node.log()}" for node in self.nodes if node.process and not node.is_running()]
        self._close()
        assert not crashed, "\n".join(crashed)

    @property
    def endpoints(self) -> str:
        """The addresses of all nodes, as `QUORATE_ENDPOINTS` takes them."""
        return ",".join(node.address for node in self.nodes)

    def add_node(self, *options: str, program: Path | None = None) -> Node:
        """Starts a node without TLS that asks to join the ring. Does not wait."""
        node = Node(f"n{len(self.nodes) + 1}", self.folder, program, tls=False)
        node.settings["join.through"] = [self.nodes[0].address]
        self.nodes.append(node)
        node.start(*options)
        return node

    def certify(self, node: Node, *options: str, **variables: str) -> None:
        """Gives a node a certificate from the CA in `folder`. The options and variables are for the command."""
        self._certs("create-node", node.name, node.address.partition(":")[0], *options, **variables)
        node.settings["tls"] = {"ca": "ca.crt", "certificate": f"{node.name}.crt", "key": f"{node.name}.key"}

    def replace_disk(self, node: Node) -> None:
        """Kills a node and deletes its data. At its next start, it asks to take its own place."""
        node.kill()
        shutil.rmtree(node.data)
        node.settings["join.through"] = [other.address for other in self.nodes if other.is_running()]

    def _certs(self, *arguments: str, **variables: str) -> None:
        command = [binary(), "certs", *arguments, "--dir", str(self.folder)]
        subprocess.run(command, env=os.environ | variables, check=True, stdout=subprocess.DEVNULL)

    def _close(self) -> None:
        for node in self.nodes:
            node.kill()
        self._directory.cleanup()


class Node:
    """One node. It keeps its ports and its data across restarts."""

    def __init__(self, name: str, folder: Path, program: Path | None, *, tls: bool, host: str = "127.0.0.1") -> None:
        self.name = name
        self.program = program
        self.data = folder / name
        self.port, self.http_port = free_port(), free_port()
        self.address = f"{host}:{self.port}"
        self.http_address = f"{host}:{self.http_port}"
        self.url = f"{'https' if tls else 'http'}://{self.http_address}"
        self.configuration = folder / f"{name}.toml"
        own = {"name": name, "data": str(self.data), "listen": self.address, "http.listen": self.http_address}
        self.settings = {**SETTINGS, **own}
        # If set, the node uses these clocks from its next start.
        self.clock: FakeClock | None = None
        self._log_start = 0
        self.process: subprocess.Popen[bytes] | None = None
        self._log = folder / f"{name}.log"
        self._ca = folder / "ca.crt" if tls else None

    def network(self) -> AbstractContextManager[None]:
        """Enters the network namespace in which the node runs."""
        return nullcontext()

    def start(self, *options: str, **variables: str) -> None:
        """Starts the node with further options and environment variables, after killing it if it runs."""
        self.kill()
        # A node would take these variables as settings.
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}
        if self.clock:
            variables["LD_PRELOAD"] = f"{self.clock.library} {variables.get('LD_PRELOAD', '')}"
        self.configuration.write_text("".join(f"{key} = {_toml(value)}\n" for key, value in self.settings.items()))
        command = [self.program or binary(), "serve", "--config", self.configuration, "--until-stdin-closes", *options]
        with self.network(), self._log.open("ab") as log:
            self._log_start = log.tell()
            self.process = subprocess.Popen(
                command, env=inherited | variables, stdin=subprocess.PIPE, stdout=log, stderr=log
            )

    def wait(self) -> None:
        """Waits until the node is ready."""
        self._wait_for("/health/ready", "is not ready", lambda _: True)

    def wait_for_peers(self, count: int, token: str | None = None) -> None:
        """Waits until the node reaches so many others. It is ready before that, but refuses requests that need them."""
        up = re.compile(r"^quorate_peer_up\{.*\} 1\b", re.MULTILINE)
        # Large rings have only the totals, and earlier releases only the series.
        totals = re.compile(r'^quorate_peers\{state="(?:up|suspect)"\} (\d+)', re.MULTILINE)

        def has_peers(metrics: str) -> bool:
            return max(len(up.findall(metrics)), sum(map(int, totals.findall(metrics)))) >= count

        self._wait_for("/metrics", "lacks peers", has_peers, token)

    def fetch(self, path: str, token: str | None = None) -> str:
        """The body of the response to an HTTP GET."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        if self._ca:
            context.load_verify_locations(self._ca)
        opener = build_opener(ProxyHandler({}), HTTPSHandler(context=context))
        opener.addheaders = [("Authorization", f"Bearer {token}")] if token else []
        with self.network(), opener.open(self.url + path, timeout=WAIT_SECONDS) as response:
            return str(response.read().decode())

    def metric(self, name: str, token: str | None = None) -> float:
        """The sum of `quorate_NAME` over all labels."""
        values = re.findall(rf"^quorate_{name}(?:\{{.*\}})? (\S+)", self.fetch("/metrics", token), re.MULTILINE)
        assert values, f"{self.name} has no metric {name}"
        return sum(map(float, values))

    def _wait_for(self, path: str, problem: str, is_expected: Callable[[str], bool], token: str | None = None) -> None:
        deadline = time.monotonic() + WAIT_SECONDS
        while True:
            with suppress(OSError):
                if is_expected(self.fetch(path, token)):
                    return
            assert self.is_running(), f"{self.name} ended:\n{self.log()}"
            assert time.monotonic() < deadline, f"{self.name} {problem}:\n{self.log()}"
            time.sleep(0.05)

    def wait_for_log(self, text: str) -> None:
        """Waits until the running process has logged `text`."""
        deadline = time.monotonic() + WAIT_SECONDS
        while text not in self._last_log():
            assert self.is_running(), f"{self.name} ended:\n{self._last_log()}"
            assert time.monotonic() < deadline, f"{self.name} has not logged {text!r}:\n{self._last_log()}"
            time.sleep(0.05)

    def wait_for_exit(self) -> str:
        """Waits until the process fails by itself, and returns what it has logged."""
        assert self.process, f"{self.name} does not run"
        assert self.process.wait(WAIT_SECONDS) != 0, self._last_log()
        self.kill()
        return self._last_log()

    def kill(self) -> None:
        """Ends the node with SIGKILL, if it runs."""
        if self.process:
            self.process.kill()
            self.process.communicate()
            self.process = None

    def stop(self) -> None:
        """Shuts the node down gracefully, by closing its standard input."""
        assert self.process, f"{self.name} does not run"
        self.process.communicate(timeout=WAIT_SECONDS)
        assert self.process.returncode == 0, self.log()
        self.process = None

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Stops all threads of the node until the end of a `with` block. Its clocks keep running."""
        assert self.process, f"{self.name} does not run"
        self.process.send_signal(signal.SIGSTOP)
        try:
            _, status = os.waitpid(self.process.pid, os.WUNTRACED)
            assert os.WIFSTOPPED(status), f"{self.name} ended:\n{self.log()}"
            yield
        finally:
            if self.process:
                self.process.send_signal(signal.SIGCONT)

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """Freezes the node and all its clocks, like a paused virtual machine."""
        assert self.clock, f"{self.name} uses the real clocks"
        with self.frozen():
            began = time.monotonic()
            yield
            self.clock.lose(time.monotonic() - began)

    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def log(self) -> str:
        """Everything that the node has logged, across restarts."""
        return self._log.read_text(errors="replace")

    def _last_log(self) -> str:
        return self._log.read_bytes()[self._log_start :].decode(errors="replace")


class FakeClock:
    """The clocks of the processes that preload `library`. Changes apply at once, and outlast restarts. Needs Linux."""

    REALTIME, MONOTONIC = range(2)

    def __init__(self, folder: Path) -> None:
        with tempfile.NamedTemporaryFile(prefix="clock-", dir=folder, delete=False) as file:
            file.truncate(16)
            self._offsets_ns = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")
        self.library = f"{file.name}.so"
        source = ROOT / "tests/support/fake_clock.c"
        command = ["cc", "-shared", "-fPIC", f'-DOFFSETS="{file.name}"', "-o", self.library, str(source), "-ldl"]
        subprocess.run(command, check=True)

    @property
    def offset(self) -> float:
        """How many seconds the system clock is ahead. Setting it steps that clock, but not the monotonic ones."""
        return self._offsets_ns[self.REALTIME] / 1e9

    @offset.setter
    def offset(self, seconds: float) -> None:
        self._offsets_ns[self.REALTIME] = round(seconds * 1e9)

    def lose(self, seconds: float) -> None:
        """Sets all clocks back. The process must have been frozen for at least this long."""
        for clock in (self.REALTIME, self.MONOTONIC):
            self._offsets_ns[clock] -= round(seconds * 1e9)


def binary() -> str:
    """The `quorate` binary: QUORATE_BINARY, or the newest one in the target folder."""
    if named := os.environ.get("QUORATE_BINARY"):
        return named
    built = [path for path in (ROOT / "target/debug/quorate", ROOT / "target/release/quorate") if path.exists()]
    if not built:
        raise FileNotFoundError("no quorate binary: run `cargo build`, or set QUORATE_BINARY")
    return str(max(built, key=lambda path: path.stat().st_mtime))


def free_port() -> int:
    """A loopback port that is free, and that no other test uses while this process runs.

    It is reserved by the same name as in `src/ports.rs`, which says why.
    """
    first = random.SystemRandom().randrange(len(PORTS))
    for offset in range(len(PORTS)):
        port = PORTS[(first + offset) % len(PORTS)]
        with suppress(OSError), ExitStack() as reservation:
            _claim(f"quorate-local-127.0.0.1:{port}", reservation)
            socket.create_server(("127.0.0.1", port)).close()
            _reservations.append(reservation.pop_all())
            return port
    raise OSError(f"there is no free port from {PORTS[0]} to {PORTS[-1]}")


def _claim(name: str, held: ExitStack) -> None:
    """Claims a name as server/cli/src/local/system.rs does, or raises OSError."""
    if sys.platform == "linux" and "_QUORATE_PORTABLE" not in os.environ:
        held.enter_context(socket.socket(socket.AF_UNIX)).bind(f"\0{name}")
    else:
        folder = Path(f"/tmp/quorate-{os.geteuid()}")
        folder.mkdir(mode=0o700, exist_ok=True)
        fcntl.flock(held.enter_context((folder / name).open("a")), fcntl.LOCK_EX | fcntl.LOCK_NB)


def skewed_clock(folder: Path, seconds: int) -> str:
    """Compiles a library for LD_PRELOAD that shifts the wall clock, and returns its path."""
    clock = FakeClock(folder)
    clock.offset = seconds
    return clock.library


def slow_disk(folder: Path, flush_ms: int = 400) -> str:
    """Compiles a library for LD_PRELOAD that delays each flush, and returns its path."""
    library = str(folder / "slow_disk.so")
    source = ROOT / "tests/support/slow_disk.c"
    subprocess.run(["cc", "-shared", "-fPIC", f"-DFLUSH_MS={flush_ms}", "-o", library, source], check=True)
    return library


def _toml(value: object) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{key} = {_toml(each)}" for key, each in value.items()) + " }"
    if isinstance(value, list):
        return "[" + ", ".join(map(_toml, value)) + "]"
    return json.dumps(value)
