"""The measurements on the large cluster. Each yields named figures, and leaves all members running."""

import math
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from . import memory, records
from .clients import Load
from .nodes import Cluster, Node, store_bytes

Figures = Iterator[tuple[str, float]]

# Puts add keys to their own bucket, which spreads them over the same pages as the loaded records.
WRITTEN_KEYS = 1_000_000

READ_REPLICAS = 2

# Gets and puts per second while latency is measured.
GET_RATE, PUT_RATE = 800, 200


@dataclass
class Turn:
    cluster: Cluster
    # The directories of which the cluster is a copy.
    loaded: Path
    keys: int
    value_bytes: int
    # How many keys an outage misses. A fifth as many expire.
    missed: int
    seconds: float
    expected: records.Digest

    def reads(self, rate: int = 0) -> Load:
        return Load(self.cluster, "reads", records.LOADED, self.keys, self.seconds, rate, value_bytes=self.value_bytes)

    def writes(self, rate: int = 0) -> Load:
        keys = min(self.keys, WRITTEN_KEYS)
        return Load(self.cluster, "writes", records.WRITTEN, keys, self.seconds, rate, value_bytes=self.value_bytes)

    def p99_ms(self) -> dict[str, float]:
        loads = {"get": self.reads(GET_RATE), "put": self.writes(PUT_RATE)}
        return {name: load.result()["p99_us"] / 1000 for name, load in loads.items()}


class ReadCounter:
    """Counts what the members read from now on. System calls miss mapped pages and disk reads miss cached ones, so
    the larger count is used."""

    def __init__(self, cluster: Cluster) -> None:
        self._members = cluster.members
        self.before = self._counts()

    def bytes(self) -> int:
        return max(now - before for now, before in zip(self._counts(), self.before, strict=True))

    def _counts(self) -> list[int]:
        return [sum(node.io(counter) for node in self._members) for counter in ("rchar", "read_bytes")]


class DiskCounter:
    """Counts the requests to the disk that holds the cluster, from now on. Not every file system has one."""

    def __init__(self, cluster: Cluster) -> None:
        device = cluster.folder.stat().st_dev
        self._statistics = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
        self._before = self._counts()

    def per_replica(self, operations: int) -> Figures:
        for kind, count in self._counts().items():
            yield f"disk {kind} per replica", (count - self._before[kind]) / operations

    def _counts(self) -> dict[str, int]:
        if not self._statistics.exists():
            return {}
        fields = self._statistics.read_text().split()
        return {"reads": int(fields[0]), "writes": int(fields[4])}


def restart(turn: Turn) -> Figures:
    """Must be the first phase: a turn begins with a clean start and a cold cache."""
    cluster = turn.cluster
    size = sum(store_bytes(node.data) for node in cluster.members)
    reads = ReadCounter(cluster)
    yield "% of the store read at startup", 100 * max(reads.before) / size
    start_reaping(cluster)
    yield "% of the store read in the first audit", 100 * reads.bytes() / size
    stop_reaping(cluster)


def gets(turn: Turn) -> Figures:
    # Fills the cache, whatever the phase before has left in it.
    turn.reads().result()
    disk, result = DiskCounter(turn.cluster), turn.reads().result()
    yield from _throughput(result)
    yield from disk.per_replica(READ_REPLICAS * result["operations"])


def puts(turn: Turn) -> Figures:
    cluster = turn.cluster
    disk, result = DiskCounter(cluster), turn.writes().result()
    yield from _throughput(result)
    # The last checkpoints count too.
    cluster.stop(cluster.members)
    yield from disk.per_replica(records.REPLICAS * result["operations"])
    cluster.start(cluster.members)
    cluster.settle()
    sync(cluster)


def expiry(turn: Turn) -> Figures:
    cluster, count = turn.cluster, turn.missed // 5
    # The first audit after a start belongs to `restart`.
    start_reaping(cluster)
    stop_reaping(cluster)
    yield from expire(cluster, count, spread_seconds=0)


def outage(turn: Turn) -> Figures:
    node, before, total = _miss_writes(turn, "outage")
    began = time.monotonic()
    yield "keys/s", _receive(turn.cluster, node, before, lambda count: count >= total)
    yield "seconds", time.monotonic() - began


def busy_outage(turn: Turn) -> Figures:
    usual = turn.p99_ms()
    node, before, _ = _miss_writes(turn, "busy-outage")
    peer = turn.cluster.members[0]
    turn.cluster.wait("repair begins", lambda: node.records() > before)
    began, missing = time.monotonic(), peer.records() - node.records()
    yield from _latencies(usual, turn.p99_ms())
    left = peer.records() - node.records()
    yield "keys/s", (missing - left) / (time.monotonic() - began)
    yield "% left when the clients stopped", 100 * left / turn.missed
    turn.cluster.wait("the node has caught up", lambda: node.records() >= peer.records())


def crash(turn: Turn) -> Figures:
    cluster, node = turn.cluster, turn.cluster.members[-1]
    load = Load(cluster, "writes", records.WRITTEN, WRITTEN_KEYS, 2 * turn.seconds)
    yield "puts before it", load.result()["operations"]
    node.kill()
    memory.evict(node.data)
    began = time.monotonic()
    cluster.start([node])
    yield "seconds until ready", time.monotonic() - began
    records.load(cluster, records.generate("crash", 1), turn.expected)
    yield "seconds until a put at level all", time.monotonic() - began
    sync(cluster)


def replace(turn: Turn) -> Figures:
    lost = turn.cluster.members.pop()
    lost.kill()
    shutil.rmtree(lost.data)
    node, commit = _admit(turn.cluster, f"--replace={lost.name}")
    began = time.monotonic()
    yield "records/s", _receive(turn.cluster, node, node.records(), lambda _: commit.poll() is not None)
    turn.cluster.finish(commit)
    yield "seconds", time.monotonic() - began


def join(turn: Turn) -> Figures:
    """Clients run at its start, and the rest of it runs without them."""
    cluster, usual = turn.cluster, turn.p99_ms()
    node, commit = _admit(cluster)
    cluster.wait("the transfer begins", node.records)
    began, before = time.monotonic(), node.records()
    yield from _latencies(usual, turn.p99_ms())
    received = node.records()
    yield "records/s with clients", (received - before) / (time.monotonic() - began)
    yield "records/s", _receive(cluster, node, received, lambda _: commit.poll() is not None)
    yield "% left when the clients stopped", 100 - 100 * received / node.records()
    cluster.finish(commit)
    cluster.wait("former owners delete", lambda: not any(node.metric("moving_partitions") for node in cluster.members))
    yield "seconds", time.monotonic() - began


# In the order in which they run. Until the join, every node has every key.
PHASES = {
    phase.__name__.replace("_", "-"): phase
    for phase in (restart, gets, puts, expiry, outage, busy_outage, crash, replace, join)
}


def sync(cluster: Cluster) -> None:
    cluster.finish(cluster.spawn("repair", "run", "--exchange", "--hints", "--wait", stdout=subprocess.DEVNULL))


def start_reaping(cluster: Cluster) -> None:
    """Returns once every member has completed an audit."""
    before = {node: node.metric("reap_audits_total") for node in cluster.members}
    cluster.run("settings", "set", "reap.after", "3s", "--force")
    cluster.wait("an audit ends", lambda: all(node.metric("reap_audits_total") > before[node] for node in before))


def stop_reaping(cluster: Cluster) -> None:
    cluster.run("settings", "set", "reap.after", "off")


def expire(cluster: Cluster, count: int, spread_seconds: float) -> Figures:
    """Loads keys that expire over this time, and measures reaping them. Reaping must be off, and is off afterward."""
    parts, node = 20, cluster.members[0]
    # The loader skips keys that have expired, so this allows for a slow load.
    before, first = node.records(), time.time() + 5 + count / 5_000
    buckets = (records.generate(f"ttl-{n}", count // parts, first + spread_seconds * n / parts) for n in range(parts))
    records.load(cluster, (lines for bucket in buckets for lines in bucket), records.Digest())
    loaded = node.records() - before
    cluster.wait("the grace period ends", lambda: time.time() > first + 3)
    reads, began = ReadCounter(cluster), time.monotonic()
    start_reaping(cluster)
    cluster.wait("the keys are reaped", lambda: node.records() <= before)
    yield "bytes read per replica", reads.bytes() / loaded / len(cluster.members)
    yield "keys/s", loaded / (time.monotonic() - began)
    stop_reaping(cluster)


def _throughput(result: dict[str, float]) -> Figures:
    yield "per second", result["operations_per_second"]
    yield "p99 in ms", result["p99_us"] / 1000


def _latencies(usual: dict[str, float], during: dict[str, float]) -> Figures:
    for name in usual:
        yield f"{name} p99 in ms", during[name]
        yield f"{name} p99 / usual", during[name] / usual[name]


def _miss_writes(turn: Turn, bucket: str) -> tuple[Node, int, int]:
    """Restarts a node that has missed writes, and returns it with the records that it had and should have.

    The peers' hints are discarded, as if a long outage had exceeded their limit, so anti-entropy does all the work."""
    cluster = turn.cluster
    *peers, node = cluster.members
    before = node.records()
    cluster.stop([node])
    records.load(cluster, records.generate(bucket, turn.missed), turn.expected, level="quorum")
    cluster.stop(peers)
    for peer in peers:
        shutil.rmtree(peer.data / "data/hints")
        shutil.copytree(turn.loaded / peer.name / "data/hints", peer.data / "data/hints")
    cluster.start(cluster.members)
    return node, before, peers[0].records()


def _admit(cluster: Cluster, *options: str) -> tuple[Node, subprocess.Popen[bytes]]:
    """Commits a new node's request. The returned command ends with the rebalance."""
    node = cluster.add(f"--join={cluster.members[0].address}", *options)
    node.start()
    cluster.wait("the change is staged", lambda: cluster.run("ring", "plan").get("plan"))
    plan = cluster.run("ring", "plan")["plan"]
    arguments = ["ring", "commit", f"--epoch={plan['epoch']}", f"--plan={plan['hash']}", "--wait"]
    commit = cluster.spawn(*arguments, stdout=subprocess.DEVNULL)
    cluster.wait("the new node has started", lambda: node.serves("/metrics") or commit.poll())
    return node, commit


def _receive(cluster: Cluster, node: Node, before: int, is_done: Callable[[int], bool]) -> float:
    """The records per second that a node receives, without the delays before the first and after the last."""
    samples = [(time.monotonic(), before)]

    def sample() -> bool:
        count = node.records()
        samples.append((time.monotonic(), count))
        return is_done(count)

    cluster.wait(f"{node.name} has its records", sample)
    after = samples[-1][1]
    began = max(at for at, count in samples if count == before)
    ended = min(at for at, count in samples if count == after)
    return (after - before) / (ended - began) if after > before else math.nan
