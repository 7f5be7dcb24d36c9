"""The clusters of the YCSB runs, and how each store loses, regains, adds and removes a node."""

import contextlib
import dataclasses
import http.client
import json
import signal
import tomllib
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, cast

import cassandra
import install
import servers
import valkey
from cases import Store
from native import output
from nodes import Nodes, starting
from servers import HOST, ServerError, free_ports


class Cluster(ABC):
    # The load generator's clients for this store. Fixed rates use the first, and throughput uses the fastest.
    clients: tuple[str, ...]
    # The client for faults, if the first does not fail over.
    failover_client: str | None = None
    faults: tuple[str, ...] = ("kill", "freeze")
    # Whether the store needs a long warm-up for its JIT compiler.
    is_jit = False

    def __init__(self, nodes: Nodes, folder: Path, version: str) -> None:
        self.nodes, self.folder, self.version = nodes, folder, version
        self.ports = [int(endpoint.split(":")[1]) for endpoint in nodes.endpoint.split(",")]

    def send_signal(self, number: signal.Signals) -> None:
        for process in self.nodes.processes:
            process.send_signal(number)

    @contextlib.contextmanager
    def resumed(self) -> Iterator[None]:
        """Outside this block the nodes are suspended, so that their background work runs only in their own turns."""
        self.send_signal(signal.SIGCONT)
        try:
            yield
        finally:
            self.send_signal(signal.SIGSTOP)

    def destroy(self) -> None:
        self.send_signal(signal.SIGKILL)
        self.nodes.stop()

    def leader(self) -> int:
        """The index of the leader or primary, or of the first node if the store has none."""
        return 0

    @contextlib.contextmanager
    def monitored(self) -> Iterator[None]:
        """Runs any other processes that the store needs for a failover."""
        yield

    def freeze(self, index: int) -> None:
        self.nodes.processes[index].send_signal(signal.SIGSTOP)

    def kill(self, index: int) -> None:
        self.nodes.processes[index].kill()
        self.nodes.processes[index].wait()

    def recover(self, index: int) -> None:
        """Resumes or restarts a node, and waits until it has caught up, so that the next fault is the only one."""
        process = self.nodes.processes[index]
        if process.poll() is None:
            process.send_signal(signal.SIGCONT)
        else:
            self.launch(index, cast(list[str], process.args), self.ports[index])
        self.nodes.wait_for(lambda: self.rejoin(index))

    def rejoin(self, index: int) -> bool:
        """Is called until it returns that the node has caught up."""
        return True

    def launch(self, index: int, command: list[str], port: int) -> None:
        self.nodes.processes[index : index + 1] = [servers.spawn(command, self.folder, self.folder / f"log-{index}")]
        self.wait_for_port(index, port)

    def wait_for_port(self, index: int, port: int) -> None:
        self.nodes.wait_for(lambda: servers.accepts(port, self.nodes.processes[index]))

    def prepare_join(self) -> None:
        """The part of adding a fourth node that is not measured."""
        self.new_port, self.new_peer_port, self.new_admin_port = free_ports(3)

    @abstractmethod
    def join(self) -> None:
        """Returns when the fourth node has its data and is a full member."""

    def leave(self) -> None:
        """Removes the fourth node."""
        self.kill(3)
        self.nodes.processes.pop()


class Quorate(Cluster):
    def __init__(self, folder: Path, program: Path, client: str, count: int) -> None:
        self.clients = (client,)
        self.program, ports = str(program), free_ports(count)
        commands = servers.quorate_commands(program, ports, folder)
        with starting("quorate-3", commands, ports, folder) as nodes:
            super().__init__(nodes, folder, output([self.program, "--version"]).strip())
        self.secret = tomllib.loads((folder / f"{ports[0]}.toml").read_text())["cluster"]["secret"]

    def rejoin(self, index: int) -> bool:
        try:
            nodes = json.loads(self.admin("status"))
        except ServerError:
            return False
        peers = [peer for node in nodes for peer in node.get("peers", [])]
        current = [peer for peer in peers if peer["state"] == "up" and not peer["hints"]]
        return len(current) == len(nodes) * (len(nodes) - 1)

    def join(self) -> None:
        port = self.new_port
        command = [self.program, "serve", "--name", f"n{port}", "--listen", f"{HOST}:{port}", "--data", str(port)]
        command += ["--join", self.nodes.endpoint, "--set", "cluster.name=bench"]
        self.launch(3, ["env", f"QUORATE_CLUSTER_SECRET={self.secret}", *command], port)
        self.commit()

    def leave(self) -> None:
        self.admin("ring", "stage", "leave", f"n{self.new_port}")
        self.commit()
        super().leave()

    def commit(self) -> None:
        self.nodes.wait_for(lambda: bool(json.loads(self.admin("ring", "plan"))["plan"]))
        plan = json.loads(self.admin("ring", "plan"))["plan"]
        self.admin("ring", "commit", "--epoch", str(plan["epoch"]), "--plan", plan["hash"], "--wait")

    def admin(self, *arguments: str) -> str:
        options = ["--endpoints", self.nodes.endpoint, "--timeout", "10s", "--output", "json"]
        return output([self.program, *arguments, *options])


class Valkey(Cluster):
    clients = ("valkey-pool", "valkey")
    failover_client = "valkey-failover"

    def __init__(self, folder: Path) -> None:
        self.store = valkey.Valkey()
        super().__init__(self.store.start("valkey-3", 3, folder), folder, self.store.version())

    def leader(self) -> int:
        return self.primary_among(range(3))

    def primary_among(self, indexes: Iterable[int]) -> int:
        for index in indexes:
            if "master" in valkey.call(self.ports[index], "ROLE"):
                return index
        raise ServerError("Sentinel has not promoted a replica")

    @contextlib.contextmanager
    def monitored(self) -> Iterator[None]:
        """Starts new Sentinels each time: after being suspended, they would refuse to act for 30 s (TILT mode)."""
        ports, first, folder = free_ports(3), self.leader(), self.folder / "sentinels"
        folder.mkdir(exist_ok=True)
        self.sentinel_ports = ports
        nodes = self.ports[first:] + self.ports[:first]
        commands = [self.store.sentinel_command(port, ports, nodes, folder) for port in ports]
        with starting(cast(Store, "sentinel"), commands, ports, folder) as sentinels:
            yield
        sentinels.stop()

    def rejoin(self, index: int) -> bool:
        primary = self.ports[self.primary_among({0, 1, 2} - {index})]
        replicas = [port for port in self.ports if port != primary]
        self.nodes.endpoint = ",".join(f"{HOST}:{port}" for port in (primary, *replicas))
        replies = [valkey.call(port, f"REPLICAOF {HOST} {primary}") for port in replicas]
        return all(reply[0] == "+OK" for reply in replies) and all(map(valkey.is_in_sync, replicas))

    def join(self) -> None:
        self.launch(3, self.store.command(self.new_port, self.ports[0], self.folder), self.new_port)
        self.nodes.wait_for(lambda: valkey.is_in_sync(self.new_port))


class Etcd(Cluster):
    clients = ("etcd",)
    failover_client = "etcd-failover"
    # Nothing compacts its history, and the check would refuse a new member just after the nodes have resumed.
    OPTIONS = ("--quota-backend-bytes=8000000000", "--strict-reconfig-check=false")

    def __init__(self, folder: Path) -> None:
        install.etcd()
        ports = free_ports(6)
        self.peer_ports = ports[3:]
        commands = [[*command, *self.OPTIONS] for command in servers.etcd_commands(ports[:3], ports[3:], folder)]
        with starting("etcd-3", commands, ports[:3], folder) as nodes:
            super().__init__(nodes, folder, output(["etcd", "--version"]).splitlines()[0])

    def leader(self) -> int:
        for index in range(3):
            status = self.call("maintenance/status", index)
            if status.get("leader") == status["header"]["member_id"]:
                return index
        raise ServerError("etcd has no leader")

    def rejoin(self, index: int) -> bool:
        """A member answers a linearizable read only when it has applied the log."""
        try:
            return bool(self.call("kv/range", index, key="AA=="))
        except ServerError:
            return False

    def join(self) -> None:
        added = self.call("cluster/member/add", peerURLs=[f"http://{HOST}:{self.new_peer_port}"], isLearner=True)
        self.member = added["member"]["ID"]
        ports, peer_ports = [*self.ports, self.new_port], [*self.peer_ports, self.new_peer_port]
        command = servers.etcd_commands(ports, peer_ports, self.folder / self.member)[3]
        self.launch(3, [*command, *self.OPTIONS, "--initial-cluster-state=existing"], self.new_port)
        self.nodes.wait_for(self.promote)

    def promote(self) -> bool:
        try:
            self.call("cluster/member/promote", ID=self.member)
        except ServerError as error:
            if "in sync with leader" in str(error):
                return False
            raise
        return True

    def leave(self) -> None:
        self.call("cluster/member/remove", ID=self.member)
        super().leave()

    def call(self, path: str, index: int = 0, **request: object) -> Any:
        port = self.ports[index]
        with contextlib.closing(http.client.HTTPConnection(HOST, port, servers.START_TIMEOUT_S)) as connection:
            connection.request("POST", f"/v3/{path}", json.dumps(request))
            response = connection.getresponse()
            if response.status != http.client.OK:
                raise ServerError(f"etcd refused {path}: {response.read().decode()}")
            return json.load(response)


class Cassandra(Cluster):
    clients = ("cassandra",)
    # Our client lacks the speculative execution with which Cassandra's drivers get past a frozen coordinator.
    faults = ("kill",)
    is_jit = True

    def __init__(self, folder: Path, count: int, memory_mib: int | None) -> None:
        store = cassandra.find(install.cassandra())
        assert store
        # With half, the share that Cassandra's own scripts choose, a small machine has no room for the rest of the JVM.
        self.store = dataclasses.replace(store, heap_mib=memory_mib // 3) if memory_mib else store
        super().__init__(self.store.start(cast(Store, "cassandra-3"), count, folder), folder, store.version())

    def prepare_join(self) -> None:
        """Boots the JVM until it listens. In a real cluster, that would not take CPU from the other nodes."""
        super().prepare_join()
        settings = json.loads((self.folder / f"{self.ports[0]}.yaml").read_text())
        settings.update(native_transport_port=self.new_port, storage_port=self.new_peer_port)
        # Halfway between two nodes, and not the token of an earlier round.
        settings["initial_token"] = str(self.new_port)
        properties = [
            f"-Dcassandra.jmx.local.port={self.new_admin_port}",
            "-Dcassandra.ring_delay_ms=3000",
            # Shortens the wait before a decommission.
            "-Dcassandra.batchlog.replay_timeout_in_ms=1000",
        ]
        self.launch(3, self.store.command(settings, self.folder, *properties), self.new_peer_port)

    def join(self) -> None:
        self.wait_for_port(3, self.new_port)

    def leave(self) -> None:
        nodetool = [*self.store.jvm(self.folder), f"-Duser.home={self.folder}", "org.apache.cassandra.tools.NodeTool"]
        output([*nodetool, "-h", HOST, "-p", str(self.new_admin_port), "decommission", "--force"])
        super().leave()
