"""Cassandra 5: every node has a replica of each key, and flushes its commit log before it answers.

Java is started directly with the jars, so that the settings of an installation, with its folders and ports, play no part.
"""

from __future__ import annotations

import json
import os
import shutil
from dataclasses import dataclass
from pathlib import Path

import install
from cases import Store
from nodes import Nodes, starting
from servers import HOST, ServerError, free_ports

# What Cassandra uses of Java's internals.
OPENED = (
    *(f"java.base/java.{name}" for name in ("io", "lang", "lang.module", "lang.reflect", "math", "net", "nio", "util")),
    *(f"java.base/java.util.{name}" for name in ("concurrent", "concurrent.atomic")),
    *(f"java.base/jdk.internal.{name}" for name in ("loader", "math", "misc", "module", "ref", "reflect", "util.jar")),
    "java.base/sun.nio.ch",
    "java.management.rmi/com.sun.jmx.remote.internal.rmi",
    "java.rmi/sun.rmi.registry",
    "java.rmi/sun.rmi.server",
    "jdk.management/com.sun.management.internal",
)

JAVA_OPTIONS = (
    *("-XX:+UseTransparentHugePages", "-XX:+UseG1GC", "-XX:+PerfDisableSharedMem", "-Djava.net.preferIPv4Stack=true"),
    # Ends at once on SIGTERM, without saving data that is about to be removed.
    "-Xrs",
    *(f"--add-opens={package}=ALL-UNNAMED" for package in OPENED),
    # A new ring has nothing to wait for.
    *("-Dcassandra-foreground=yes", "-Dcassandra.skip_wait_for_gossip_to_settle=0", "-Dcassandra.ring_delay_ms=1000"),
)

# Without this, every message for debugging would be logged.
LOGGING = """<configuration>
<appender name="out" class="ch.qos.logback.core.ConsoleAppender"><encoder><pattern>%level %msg%n</pattern></encoder></appender>
<root level="WARN"><appender-ref ref="out"/></root>
</configuration>
"""


@dataclass(frozen=True)
class Cassandra:
    """Java, and Cassandra's own jar in the folder with those that it needs."""

    java: str
    jar: Path
    heap_mib: int = 1024
    # Java compiles the code while it runs; until then it is several times slower.
    warm_up_s = 60.0

    def version(self) -> str:
        return self.jar.stem

    def start(self, store: Store, count: int, folder: Path) -> Nodes:
        """A ring without a table, which the load generator creates."""
        ports = free_ports(2 * count)
        (folder / "logback.xml").write_text(LOGGING)
        commands = [self.command(settings(number, port, ports[count:]), folder) for number, port in enumerate(ports[:count])]
        with starting(store, commands, ports[:count], folder) as nodes:
            return nodes

    def jvm(self, folder: Path) -> list[str]:
        heap = [f"-Xms{self.heap_mib}m", f"-Xmx{self.heap_mib}m"]
        java = [self.java, *heap, *JAVA_OPTIONS, *(f"-javaagent:{jar}" for jar in self.jar.parent.glob("jamm-*.jar"))]
        return [*java, "-cp", f"{self.jar.parent}/*", f"-Dlogback.configurationFile={folder}/logback.xml", f"-Djava.io.tmpdir={folder}"]

    def command(self, node: dict[str, object], folder: Path, *properties: str) -> list[str]:
        port = node["native_transport_port"]
        file = folder / f"{port}.yaml"
        # JSON is YAML, too.
        file.write_text(json.dumps(node, indent=1))
        own = [f"-Dcassandra.config={file.as_uri()}", f"-Dcassandra.storagedir={folder / str(port)}"]
        return [*self.jvm(folder), *own, *properties, "org.apache.cassandra.service.CassandraDaemon"]


def find(named: Path | None) -> Cassandra | None:
    """The installation that is named, or else that of CASSANDRA_HOME, or of the script `cassandra` on the PATH."""
    script = shutil.which("cassandra")
    home = named or os.environ.get("CASSANDRA_HOME") or (Path(script).resolve().parent.parent if script else None)
    if home is None:
        return None
    jars = [jar for name in ("apache-cassandra", "cassandra-all") for jar in Path(home).absolute().glob(f"lib/{name}-5.*.jar")]
    if jars:
        return Cassandra(str(install.java()), jars[0])
    if named:
        raise ServerError(f"--cassandra: {named}/lib has no jar of Cassandra 5")
    return None


def settings(number: int, port: int, peer_ports: list[int]) -> dict[str, object]:
    """Default settings, except for addresses, flushes, patience and the faster storage formats of version 5."""
    seeds = ",".join(f"{HOST}:{peer_port}" for peer_port in peer_ports)
    return {
        "cluster_name": "bench",
        "commitlog_sync": "batch",
        "storage_compatibility_mode": "NONE",
        "sstable": {"selected_format": "bti"},
        "memtable": {"configurations": {"default": {"class_name": "TrieMemtable"}}},
        "memtable_allocation_type": "offheap_objects",
        "partitioner": "org.apache.cassandra.dht.Murmur3Partitioner",
        "endpoint_snitch": "SimpleSnitch",
        "num_tokens": 1,
        "initial_token": str(2**64 * number // len(peer_ports) - 2**63 + 1),
        "seed_provider": [{"class_name": "org.apache.cassandra.locator.SimpleSeedProvider", "parameters": [{"seeds": seeds}]}],
        "listen_address": HOST,
        "storage_port": peer_ports[number],
        "rpc_address": HOST,
        "native_transport_port": port,
        # As long as the load generator waits for Quorate.
        "write_request_timeout": "10s",
        "read_request_timeout": "10s",
    }
