"""Linked regions of real nodes, on loopback or at distant sites, with the command and clients for each."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack
from functools import cached_property
from pathlib import Path
from typing import Any, Self

from cluster import WAIT_SECONDS, Cluster, Node, binary
from distant_sites import DEVICE, SiteCluster, Sites

import quorate

EXIT_INCOMPLETE, EXIT_UNAVAILABLE, EXIT_REFUSED = 5, 6, 8


class Regions(ExitStack):
    """Starts regions, and stops them and their clients at the end of a `with` block."""

    def __init__(self) -> None:
        super().__init__()
        self.sites: Sites | None = None

    def apart(self, round_trip_ms: float = 80) -> Self:
        """Places further regions at the sites `eu`, `us`, `ap` and `sa`, by name. Needs root."""
        self.sites = self.enter_context(Sites(("eu", "us", "ap", "sa"), round_trip_ms))
        return self

    def start(self, name: str, nodes: int = 1, settings: Mapping[str, object] | None = None) -> Region:
        """Starts a ring that is not linked yet."""
        cluster = SiteCluster(self.sites, {name: nodes}, settings) if self.sites else Cluster(nodes, settings)
        return Region(name, self.enter_context(cluster), self)

    def start_with_tls(self, name: str, *, ca_of: Region | None = None) -> Region:
        """Starts one node on loopback, with a new CA or that of another region."""
        cluster = Cluster(1, tls=True)
        if ca_of:
            for file in ("ca.crt", "n1.crt", "n1.key"):
                shutil.copy(ca_of.cluster.folder / file, cluster.folder)
        region = Region(name, self.enter_context(cluster), self)
        region.credentials["tls_ca"] = str(cluster.folder / "ca.crt")
        return region

    def linked(self, settings: Mapping[str, object] | None = None, **nodes: int) -> list[Region]:
        """Starts and links regions with so many nodes each. The first is the primary."""
        primary, *others = (self.start(name, count, settings) for name, count in nodes.items())
        for other in others:
            primary.add(other)
        wait_for_replication(primary)
        return [primary, *others]


class Region:
    """One ring. Its commands and clients run at its site."""

    def __init__(self, name: str, cluster: Cluster, regions: Regions) -> None:
        self.name = name
        self.cluster = cluster
        self.nodes = cluster.nodes
        self.credentials: dict[str, Any] = {}
        self._regions = regions

    def network(self) -> AbstractContextManager[None]:
        return self.nodes[0].network()

    @cached_property
    def db(self) -> quorate.Client:
        return self.connect()

    def connect(self, query: str = "", **options: Any) -> quorate.Client:
        """A client at `quorum`, with timeouts that suit a busy machine. `query` has options in URL form."""
        defaults = {"level": "quorum", "timeout": 30, "attempt_timeout": 10, "connect_timeout": 10}
        url = f"quorate://{self.cluster.endpoints}" + (f"?{query}" if query else "")
        with self.network():
            return self._regions.enter_context(quorate.connect(url, **(defaults | self.credentials | options)))

    def environment(self, query: str = "timeout=30s") -> dict[str, str]:
        """The variables with which a command or a client connects to the running nodes."""
        endpoints = ",".join(node.address for node in self.nodes if node.is_running())
        variables = {f"QUORATE_{name.upper()}": value for name, value in self.credentials.items()}
        return variables | {"QUORATE_URL": f"quorate://{endpoints}?{query}"}

    def run(self, line: str, *paths: Path, code: int | None = 0) -> str:
        """Runs the command. Returns standard output, followed by standard error if `code` expects a failure."""
        command, variables = [binary(), *line.split(), *map(str, paths)], self.environment()
        with self.network():
            done = subprocess.run(
                command, env=variables, input="", capture_output=True, text=True, timeout=WAIT_SECONDS, check=False
            )
        assert code in (None, done.returncode), f"{line}: exit code {done.returncode}\n{done.stdout}{done.stderr}"
        return done.stdout + (done.stderr if code else "")

    def add(self, other: Region, options: str = "", *, code: int = 0) -> str:
        line = f"region add {other.name} {other.cluster.endpoints} --this-region {self.name} {options}"
        return self.run(line, code=code)

    def status(self) -> Any:
        return json.loads(self.run("region status --output json", code=None))

    def dump(self) -> list[str]:
        """All live records, without regard to their order or that of siblings."""
        records = map(json.loads, self.run("kv dump --level quorum").splitlines())
        return sorted(json.dumps(record | {"values": sorted(record.get("values", []))}) for record in records)

    def metric(self, name: str) -> float:
        """The sum of `quorate_NAME` over all labels and running nodes."""
        running, token = list(filter(Node.is_running, self.nodes)), self.credentials.get("token")
        with ThreadPoolExecutor(len(self.nodes)) as pool:
            metrics = "\n".join(pool.map(lambda node: node.fetch("/metrics", token), running))
        values = re.findall(rf"^quorate_{name}(?:\{{.*\}})? (\S+)", metrics, re.MULTILINE)
        assert values, f"{self.name} has no metric {name}"
        return sum(map(float, values))

    def received_bytes(self) -> int:
        """The traffic that has reached this site from the others."""
        with self.network():
            return int(Path("/proc/thread-self/net/dev").read_text().partition(f"{DEVICE}:")[2].split()[0])

    def kill(self) -> None:
        for node in self.nodes:
            node.kill()

    def revive(self) -> None:
        """Starts the nodes that are down. A closed region is not ready, so this waits only until they listen."""
        down = [node for node in self.nodes if not node.is_running()]
        for node in down:
            node.start()
        for node in down:
            node.wait_for_log("serving http")

    def cut_off(self) -> AbstractContextManager[object]:
        """Drops all packets between this site and the others, until the end of a `with` block."""
        sites, stack = self._regions.sites, ExitStack()
        assert sites, "only regions that are apart can be cut off"
        sites.cut(self.name)
        stack.callback(sites.heal)
        return stack


def wait_for[T](read: Callable[[], T], is_expected: Callable[[T], object] = bool) -> T:
    deadline = time.monotonic() + WAIT_SECONDS
    while not is_expected(found := read()):
        assert time.monotonic() < deadline, f"timed out at {found!r:.3000}"
        time.sleep(0.1)
    return found


def wait_for_replication(region: Region) -> None:
    """Waits until all regions report that their links are up, with nothing left to send."""

    def is_idle(report: Any) -> bool:
        count, links = len(report["regions"]), [link for each in report["regions"] for link in each["links"]]
        idle = [link for link in links if link["up"] and link["queued_records"] + link["dirty_partitions"] == 0]
        return len(idle) == count * (count - 1)

    wait_for(region.status, is_idle)
