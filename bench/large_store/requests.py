"""Measurements of the request path, each on nodes of its own. `share` shrinks them."""

from dataclasses import dataclass
from pathlib import Path

from . import memory, records
from .clients import Load
from .nodes import Cluster, discard_watch_logs
from .phases import Figures, stop_reaping

IN_FLIGHT = 16
CACHED_KEYS = 100
CACHED_RATE = 500


@dataclass(frozen=True)
class Setup:
    binary: str
    folder: Path
    share: float
    seconds: float
    # The parent cgroup, and the smallest memory limit in bytes.
    limit: tuple[Path, int]


def calls(setup: Setup) -> Figures:
    """The CPU time of three nodes per operation, on a store that fits in memory."""
    keys = round(10_000 * setup.share)
    with Cluster(setup.binary, setup.folder) as cluster:
        cluster.open(records.REPLICAS)
        cluster.settle()
        cluster.run("bench", f"--keys={keys}", "--reads=100", "--seconds=500ms", "--warm-up=1ms", "--no-limits")
        for name, kind in ("get", "reads"), ("put", "writes"):
            before = sum(node.cpu_seconds() for node in cluster.members)
            result = Load(cluster, kind, records.LOADED, keys, setup.seconds, in_flight=IN_FLIGHT).result()
            used = sum(node.cpu_seconds() for node in cluster.members) - before
            yield f"microseconds of CPU per {name}", 1e6 * used / result["operations"]
            yield f"{name}s per second", result["operations_per_second"]


def cold(setup: Setup) -> Figures:
    """Gets on one node with one worker, whose data exceeds its memory."""
    keys, options = round(3_000_000 * setup.share), ("--set=shards=1", "--set=workers=1")
    with Cluster(setup.binary, setup.folder) as cluster:
        cluster.open(1, *options)
        stop_reaping(cluster)
        records.load(cluster, records.generate(records.LOADED, keys), records.Digest())
        cluster.stop(cluster.members)
    discard_watch_logs(setup.folder)
    memory.evict(setup.folder)
    with Cluster(setup.binary, setup.folder, setup.limit) as cluster:
        cluster.open(1, *options)

        def cold_gets(seconds: float) -> Load:
            return Load(cluster, "reads", records.LOADED, keys, seconds, in_flight=IN_FLIGHT)

        def cached_median_us() -> float:
            load = Load(cluster, "reads", records.LOADED, CACHED_KEYS, setup.seconds, CACHED_RATE)
            return float(load.result()["p50_us"])

        # Fills the cache.
        cold_gets(setup.seconds).result()
        yield "gets per second", cold_gets(setup.seconds).result()["operations_per_second"]
        alone, reader = cached_median_us(), cold_gets(setup.seconds + 1)
        beside = cached_median_us()
        reader.result()
        yield "median of cached gets beside them, microseconds", beside
        yield "that median / usual", beside / alone
        yield "gets refused as overloaded", cluster.outcomes["refused"]


PHASES = {"calls": calls, "cold": cold}
