"""A local cluster for testing applications, with nodes that can be killed, paused and partitioned.

The nodes are real server processes, managed by ``quorate testkit``. Three of them start in less than half a second::

    from quorate.testing import LocalCluster

    with LocalCluster(nodes=3) as cluster:
        with cluster.client(level="quorum") as db:
            db.put("key", "value")
            cluster.kill(0)
            assert db.get("key").value == b"value"

For pytest, the fixtures ``quorate_cluster`` and ``quorate_db`` are ready to use; see ``quorate.pytest_plugin``.

When the test process exits, even on SIGKILL, the nodes stop and their data is deleted. The methods block, but most take
only milliseconds (a restart takes slightly longer), so asyncio tests can call them directly.
"""

from __future__ import annotations

import asyncio
import importlib.metadata
import json
import os
import pathlib
import select
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, Self

if TYPE_CHECKING:
    from quorate import Client

__all__ = ["LocalCluster", "LocalClusterError", "NodeStatus", "Status", "binary"]

_COMMAND_SECONDS = 120.0
"""The timeout of a command. It exceeds the server's own timeout for starting a node on a busy disk."""

_CLOSE_SECONDS = 30.0
"""The shutdown timeout. It exceeds the drain timeout of nodes with a persistent directory."""

_READ_BYTES = 65536
"""The read size, equal to the pipe's capacity."""


class LocalClusterError(RuntimeError):
    """The cluster could not be started, or a command failed."""


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """One node and its process."""

    name: str
    """The node's name, as it appears in receipts and errors."""
    address: str
    """The address that clients and other nodes connect to."""
    process: int | None
    """The process ID, or None if the node is not running."""
    state: Literal["running", "paused", "ended"]
    """The state of the process."""
    ended: str | None
    """How the process exited, or None if it has not."""
    data: pathlib.Path
    """The data directory."""
    log: pathlib.Path
    """The log file."""


@dataclass(frozen=True, slots=True)
class Status:
    """All nodes, and which of them can reach each other."""

    nodes: tuple[NodeStatus, ...]
    """The nodes, indexed by node number."""
    groups: tuple[tuple[int, ...], ...] | None
    """The groups of the network partition, or None if there is no partition."""
    clients: int | None
    """The index of the group that the clients are in, or None if there is no partition."""


class LocalCluster:
    """A cluster on this machine. It starts on construction.

    It stops on ``close``, at the end of a ``with`` block, or when this process exits.

    Nodes are numbered from 0. All methods may be called from any thread.
    """

    def __init__(
        self,
        nodes: int = 3,
        *,
        regions: int | Iterable[str] | None = None,
        replicas: int | None = None,
        buckets: Mapping[str, str] | None = None,
        settings: Mapping[str, str | float] | None = None,
        directory: str | os.PathLike[str] | None = None,
        executable: str | os.PathLike[str] | None = None,
    ) -> None:
        """Starts ``nodes`` nodes and waits until all of them are ready.

        ``replicas`` is the replication factor (3 by default). ``settings`` apply to every node and use the keys of the
        configuration file, as in ``{"deadlines.default_ms": 500}``. With ``directory``, the data is kept there for the
        next cluster that uses it. ``executable`` is the server binary, which ``binary`` locates by default.
        ``buckets`` are created with their conflict rules, as in ``{"names": "strong"}``.

        ``regions`` starts linked regions of ``nodes`` nodes each: their names, or a count for ``eu``, ``us``, ``ap``
        and so on. The first is the primary, and the one that ``client``, ``endpoints`` and ``add_node`` use.
        """
        command = [str(executable or binary()), "testkit", "--nodes", str(nodes)]
        if regions:
            command.append(f"--regions={regions if isinstance(regions, int | str) else ','.join(regions)}")
        if replicas is not None:
            command += ["--replicas", str(replicas)]
        if directory is not None:
            command += ["--dir", os.fspath(directory)]
        for key, value in (settings or {}).items():
            command += ["--set", f"{key}={_written(value)}"]
        command += [f"--bucket={name}={rule}" for name, rule in (buckets or {}).items()]
        self._retired: set[int] = set()
        self._lock = threading.Lock()
        self._owner = os.getpid()
        self._number = 0
        self._unread = b""
        # A separate process group keeps Ctrl-C from the cluster, which the test may need during cleanup.
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, process_group=0)
        try:
            ready = self._receive(time.monotonic() + _COMMAND_SECONDS)
            if ready.get("ready") is not True:
                raise LocalClusterError(str(ready.get("error", ready)))
        except BaseException:
            self.close()
            raise
        self._update(ready)

    @property
    def endpoints(self) -> str:
        """The addresses of all nodes, in the format of ``quorate.connect`` and ``QUORATE_ENDPOINTS``."""
        return self.region_endpoints(next(iter(self._regions))) if self._regions else ",".join(self.addresses)

    @property
    def url(self) -> str:
        """A URL with the addresses of all nodes, for ``quorate.connect`` and ``QUORATE_URL``."""
        return f"quorate://{self.endpoints}"

    @property
    def addresses(self) -> tuple[str, ...]:
        """The address of each node."""
        return tuple(node.address for node in self._nodes)

    @property
    def names(self) -> tuple[str, ...]:
        """The name of each node, as it appears in receipts and errors."""
        return tuple(node.name for node in self._nodes)

    def region_endpoints(self, region: str) -> str:
        """The addresses of a region's nodes, for ``quorate.connect``."""
        return ",".join(self._nodes[node].address for node in self.region_nodes(region))

    def region_nodes(self, region: str) -> tuple[int, ...]:
        """The numbers of a region's nodes."""
        if region.lower() not in self._regions:
            raise LocalClusterError(f"this cluster has no region {region}")
        return self._regions[region.lower()]

    def client(self, **options: Any) -> Client:
        """Connects with the options of ``quorate.connect``. For asyncio, use ``connect_async(cluster.endpoints)``."""
        from quorate import connect

        return connect(self.endpoints, **options)

    def kill(self, *nodes: int) -> None:
        """Kills nodes with SIGKILL, without draining or flushing."""
        self._command("kill", nodes=nodes)

    def stop(self, *nodes: int) -> None:
        """Shuts nodes down gracefully, letting in-flight operations finish."""
        self._command("stop", nodes=nodes)

    def restart(self, *nodes: int) -> None:
        """Restarts nodes with their data and waits until they are ready. Running nodes are stopped first."""
        self._command("restart", nodes=nodes)

    def pause(self, *nodes: int) -> None:
        """Suspends nodes. They stop responding but keep their connections open."""
        self._command("pause", nodes=nodes)

    def resume(self, *nodes: int) -> None:
        """Resumes paused nodes."""
        self._command("resume", nodes=nodes)

    def add_node(self) -> int:
        """Adds a node to the ring, waits until it has received its data, and returns its number."""
        return self._change("add")

    def remove_node(self, node: int) -> None:
        """Decommissions a node: it hands off its data, leaves the ring and stops. Its number is not reused."""
        self._command("remove", node=node)
        self._retired.add(node)

    def replace_node(self, node: int) -> int:
        """Simulates the loss of a machine: kills a node, deletes its data and replaces it with a new node.

        Returns the number of the new node.
        """
        number = self._change("replace", node=node)
        self._retired.add(node)
        return number

    def partition(self, groups: Iterable[Iterable[int]], *, clients: int = 0) -> None:
        """Partitions the network into groups of nodes until the next ``heal`` or ``partition``.

        ``clients`` is the index of the group that all clients are in. A node in no group is isolated. Connections
        between groups stay open but deliver nothing, as if every packet were lost.
        """
        self._command("partition", groups=[list(group) for group in groups], clients=clients)

    def cut_off(self, region: str) -> None:
        """Cuts a region off from the others until the next ``heal`` or ``partition``. Clients still reach it."""
        self._command("cut_off", region=region)

    def heal(self) -> None:
        """Heals the partition. Data that was in flight is then delivered."""
        self._command("heal")

    def log(self, node: int) -> str:
        """Returns a node's log, up to the last 1 MiB."""
        return str(self._command("log", node=node)["log"])

    def status(self) -> Status:
        """The state of the nodes, and which of them can reach each other."""
        answer = self._command("status")
        groups = answer.get("groups")
        return Status(
            nodes=tuple(_node(node) for node in answer["nodes"]),
            groups=None if groups is None else tuple(tuple(group) for group in groups),
            clients=answer.get("clients"),
        )

    def _recover(self) -> None:
        """Undoes all faults."""
        self.heal()
        states = {number: node.state for number, node in enumerate(self.status().nodes) if number not in self._retired}
        for state, undo in (("paused", self.resume), ("ended", self.restart)):
            if nodes := [number for number in states if states[number] == state]:
                undo(*nodes)

    def _change(self, verb: str, **fields: Any) -> int:
        self._update(self._command(verb, **fields))
        return len(self._nodes) - 1

    def _update(self, answer: Mapping[str, Any]) -> None:
        self._nodes = tuple(_node(node) for node in answer["nodes"])
        self._regions = {region["name"].lower(): tuple(region["nodes"]) for region in answer.get("regions", ())}

    def close(self) -> None:
        """Stops the nodes and deletes their data, unless ``directory`` was given. Safe to call more than once."""
        # A forked child has a copy of this object and must leave the parent's cluster alone.
        if os.getpid() != self._owner:
            return
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe is not None:
                try:
                    pipe.close()
                except BrokenPipeError:
                    pass
        try:
            self._process.wait(_CLOSE_SECONDS)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await asyncio.to_thread(self.close)

    def __repr__(self) -> str:
        return f"LocalCluster({self.endpoints})"

    def _command(self, verb: str, **fields: object) -> dict[str, Any]:
        with self._lock:
            self._number += 1
            line = json.dumps({"id": self._number, "do": verb, **fields}) + "\n"
            deadline = time.monotonic() + _COMMAND_SECONDS
            stdin = self._process.stdin
            if stdin is None or stdin.closed:
                raise LocalClusterError("the cluster is closed")
            try:
                stdin.write(line.encode())
                stdin.flush()
            except BrokenPipeError:
                raise LocalClusterError(f"quorate testkit exited with code {self._process.wait()}") from None
            answer = self._receive(deadline)
            # The answer to an interrupted command may still be unread.
            while answer.get("id") != self._number:
                answer = self._receive(deadline)
        if answer.get("ok") is not True:
            raise LocalClusterError(str(answer.get("error", answer)))
        return answer

    def _receive(self, deadline: float) -> dict[str, Any]:
        """The next line of the command's output."""
        assert self._process.stdout is not None
        descriptor = self._process.stdout.fileno()
        readable = select.poll()
        readable.register(descriptor, select.POLLIN)
        while b"\n" not in self._unread:
            left = deadline - time.monotonic()
            if left <= 0 or not readable.poll(left * 1000):
                raise LocalClusterError(f"quorate testkit did not respond within {_COMMAND_SECONDS:.0f} s")
            chunk = os.read(descriptor, _READ_BYTES)
            if not chunk:
                raise LocalClusterError(f"quorate testkit exited with code {self._process.wait()}; see stderr")
            self._unread += chunk
        line, self._unread = self._unread.split(b"\n", 1)
        answer: dict[str, Any] = json.loads(line)
        return answer


def binary() -> pathlib.Path:
    """Returns the path of the server binary.

    It looks at ``QUORATE_BINARY``, this package, the ``quorate-server`` package, the source tree that contains this
    package (building the server if necessary) and ``PATH``, in that order.
    """
    named = os.environ.get("QUORATE_BINARY")
    if named:
        if not pathlib.Path(named).is_file():
            raise LocalClusterError(f"QUORATE_BINARY names {named}, which does not exist")
        return pathlib.Path(named)
    here = pathlib.Path(__file__).resolve()
    shipped = here.parent / "bin" / "quorate"
    if shipped.is_file():
        return shipped
    if (packaged := _in_server_package()) is not None:
        return packaged
    tree = next((folder for folder in here.parents if (folder / "server/cli/Cargo.toml").is_file()), None)
    if tree is not None:
        target = pathlib.Path(os.environ.get("CARGO_TARGET_DIR") or tree / "target")
        built = _newest(target / profile / "quorate" for profile in ("debug", "release")) or _build(tree, target)
        if built is not None:
            return built
    found = shutil.which("quorate")
    if found:
        return pathlib.Path(found)
    failed_build = "" if tree is None else f" (`cargo build -p quorate-server` failed in {tree})"
    raise LocalClusterError(
        f"the Quorate server is not installed{failed_build}: install the quorate-server wheel that was built with "
        "this client (quorate[server]), set QUORATE_BINARY to the path of the binary, or put it on PATH"
    )


def _in_server_package() -> pathlib.Path | None:
    """Asks the installer's records for the script, because its directory need not be on ``PATH``."""
    try:
        package = importlib.metadata.distribution("quorate-server")
    except importlib.metadata.PackageNotFoundError:
        return None
    recorded = [file for file in package.files or () if file.name == "quorate"]
    # `pip install --target` moves scripts to bin/ without updating the records.
    paths = (pathlib.Path(str(package.locate_file(file))) for file in (*map(str, recorded), "bin/quorate"))
    return next((path.resolve() for path in paths if path.is_file()), None)


def _newest(candidates: Iterable[pathlib.Path]) -> pathlib.Path | None:
    built = [path for path in candidates if path.is_file()]
    return max(built, key=lambda path: path.stat().st_mtime, default=None)


def _build(tree: pathlib.Path, target: pathlib.Path) -> pathlib.Path | None:
    if shutil.which("cargo") is None:
        return None
    print(f"building the quorate binary in {tree} (first use only)", file=sys.stderr)
    command = ["cargo", "build", "--locked", "--package", "quorate-server", "--bin", "quorate"]
    ended = subprocess.run(command, cwd=tree, env={**os.environ, "CARGO_TARGET_DIR": str(target)}, stdout=2)
    return target / "debug" / "quorate" if ended.returncode == 0 else None


def _node(fields: Mapping[str, Any]) -> NodeStatus:
    return NodeStatus(
        name=fields["name"],
        address=fields["address"],
        process=fields["process"],
        state=fields["state"],
        ended=fields["ended"],
        data=pathlib.Path(fields["data"]),
        log=pathlib.Path(fields["log"]),
    )


def _written(value: str | float) -> str:
    """Formats a setting's value as in the configuration file."""
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(value)
