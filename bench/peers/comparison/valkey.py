"""Valkey: a primary and its replicas, each of which flushes every write to its append-only file."""

import socket
from pathlib import Path

import environment
import report
from cases import Store
from nodes import Nodes, starting
from servers import HOST, START_TIMEOUT_S, free_ports

SETTINGS = {
    "appendonly": "yes",
    "appendfsync": "always",
    # Spares it snapshots and most log rewrites.
    "save": "",
    "auto-aof-rewrite-min-size": "2gb",
    "repl-diskless-sync-delay": "0",
    # Replication must survive while the nodes are suspended.
    "repl-timeout": "3600",
}

# Sentinel suspects a node after as long as etcd does, and retries a split vote soon. The defaults are 30 s and 3 min.
SENTINEL_SETTINGS = {"down-after-milliseconds": 1000, "failover-timeout": 3000}


class Valkey:
    warm_up_s = 0.0

    def __init__(self) -> None:
        self.program = str(environment.valkey("valkey-server"))

    def version(self) -> str:
        return report.printed([self.program, "--version"]).split(" sha")[0]

    def start(self, store: Store, count: int, folder: Path) -> Nodes:
        ports = free_ports(count)
        with starting(store, [self.command(port, ports[0], folder) for port in ports], ports, folder) as nodes:
            nodes.wait_for(lambda: all(map(is_in_sync, ports[1:])))
            return nodes

    def command(self, port: int, primary: int, folder: Path) -> list[str]:
        data = folder / str(port)
        data.mkdir(exist_ok=True)
        settings = {"bind": HOST, "port": str(port), "dir": str(data), **SETTINGS}
        command = [self.program, *(word for name, value in settings.items() for word in (f"--{name}", value))]
        return command if port == primary else [*command, "--replicaof", HOST, str(primary)]

    def sentinel_command(self, port: int, sentinels: list[int], nodes: list[int], folder: Path) -> list[str]:
        """The first node is the primary. Listing the others saves the wait for their discovery."""
        lines = [f"myid {port:040}", f"monitor bench {HOST} {nodes[0]} 2"]
        lines += [f"{name} bench {value}" for name, value in SENTINEL_SETTINGS.items()]
        lines += [f"known-replica bench {HOST} {replica}" for replica in nodes[1:]]
        lines += [f"known-sentinel bench {HOST} {other} {other:040}" for other in sentinels if other != port]
        file = folder / f"{port}.conf"
        file.write_text(f"bind {HOST}\nport {port}\n" + "".join(f"sentinel {line}\n" for line in lines))
        return [self.program, str(file), "--sentinel"]


def is_in_sync(port: int) -> bool:
    """Whether a replica has its primary's data on disk."""
    return {"master_link_status:up", "aof_rewrite_in_progress:0"} <= set(call(port, "INFO replication persistence"))


def call(port: int, command: str) -> list[str]:
    """Returns the words of the reply."""
    with socket.create_connection((HOST, port), START_TIMEOUT_S) as connection, connection.makefile("rb") as replies:
        connection.sendall(f"{command}\r\nQUIT\r\n".encode())
        return replies.read().decode().split()
