"""Catching up and moves on real nodes: streaming, the operator's ceiling, and the progress in `status`."""

import json
import time
from collections.abc import Iterator
from typing import Any

import pytest
from region_clusters import EXIT_REFUSED, Region, Regions, wait_for

KEYS, VALUE_BYTES, CEILING = 6_000, 4_000, 1_000_000


@pytest.fixture
def ring() -> Iterator[Region]:
    with Regions() as regions:
        ring = regions.start("ring", 3)
        wait_for(lambda: ring.metric("cluster_version") >= 5 * len(ring.nodes))
        yield ring


def fill(ring: Region) -> None:
    ring.run(f"bench --keys={KEYS} --value-bytes={VALUE_BYTES} --reads=100 --seconds=10ms --warm-up=1ms --no-limits")


def ask(ring: Region, line: str) -> Any:
    return json.loads(ring.run(f"{line} --output json", code=None))


def check_progress_under_the_ceiling(ring: Region, kind: str, label: str, began: float) -> None:
    progress = wait_for(lambda: ask(ring, "status --summary")["progress"][kind], lambda it: it and it["throttled"])
    assert progress["records_per_second"] > 0
    assert progress["remaining_seconds"] > 0
    wait_for(lambda: f"\n{label}: " in ring.run("status", code=None))
    # Each task's first round is paid for afterward, and the limiter allows five seconds of debt.
    received = ring.nodes[-1].metric("store_records") * VALUE_BYTES
    assert received <= CEILING * (time.monotonic() - began + 8)
    assert ask(ring, "settings reset repair.max_rate")["max_rate"] == {"bytes_per_second": None}


def test_a_node_catches_up_under_a_ceiling_that_is_then_lifted(ring: Region) -> None:
    assert "at least 1MB" in ring.run("settings set repair.max_rate 50", code=EXIT_REFUSED)
    assert "50MB/s" in ring.run("settings set repair.max_rate 1h", code=2)
    assert ask(ring, "settings set repair.max_rate 1MB/s")["max_rate"] == {"bytes_per_second": CEILING}
    ring.nodes[2].stop()
    fill(ring)
    began = time.monotonic()
    ring.revive()
    check_progress_under_the_ceiling(ring, "sync", "catching up", began)
    wait_for(lambda: ring.nodes[2].metric("store_records") == KEYS)
    wait_for(lambda: ask(ring, "status --summary")["progress"]["sync"] is None)


def test_a_join_obeys_the_ceiling(ring: Region) -> None:
    fill(ring)
    ring.run("settings set repair.max_rate 1MB")
    ring.cluster.add_node()
    wait_for(lambda: ask(ring, "status --summary")["waiting"])
    began = time.monotonic()
    plan = ask(ring, "ring plan")["plan"]
    ring.run(f"ring commit --epoch {plan['epoch']} --plan {plan['hash']}")
    check_progress_under_the_ceiling(ring, "moves", "copying partitions", began)
    wait_for(lambda: ask(ring, "status --summary")["moving"] == 0 and ring.metric("store_records") == 3 * KEYS)
