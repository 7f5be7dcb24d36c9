"""Measurements that need a store of their own, on one node without a memory limit. `share` shrinks them."""

import time
from pathlib import Path

from . import records
from .clients import Load
from .nodes import Cluster
from .phases import Figures, expire, start_reaping, stop_reaping


def sessions(binary: str, folder: Path, share: float) -> Figures:
    """The cost of an expiry beside few and beside many keys that expire later."""
    costs = []
    for others in round(10_000 * share), round(300_000 * share):
        with Cluster(binary, folder / str(others)) as cluster:
            # The small cache scales down whatever a node keeps in memory about expiries.
            cluster.open(1, "--set=shards=1", "--set=cache_bytes=2MiB")
            records.load(cluster, records.generate("sessions", others, time.time() + 86_400), records.Digest())
            cluster.stop(cluster.members)
            cluster.start(cluster.members)
            start_reaping(cluster)
            stop_reaping(cluster)
            costs.append(dict(expire(cluster, round(20_000 * share), 12 * share))["bytes read per replica"])
        yield f"bytes read per expiry beside {others:,}", costs[-1]
    yield "cost beside 30 times the keys", costs[1] / costs[0]


def steady(binary: str, folder: Path, share: float) -> Figures:
    """What a modest stream of overwrites writes, including the journal and the last checkpoint."""
    keys = round(400_000 * share)
    with Cluster(binary, folder) as cluster:
        cluster.open(1, "--set=shards=1", "--set=cache_bytes=1GiB")
        cluster.run("bench", f"--keys={keys}", "--reads=100", "--seconds=100ms", "--warm-up=1ms", "--no-limits")
        cluster.stop(cluster.members)
        cluster.start(cluster.members)
        count = Load(cluster, "writes", records.LOADED, keys, round(40 * share, 1), rate=1_500).result()["operations"]
        yield "bytes written per put", cluster.stop(cluster.members) / count


PHASES = {"sessions": sessions, "steady": steady}
