"""A change with an idempotency key counts once, through any client, node or region, and after restarts."""

import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

import pytest
from cluster import WAIT_SECONDS, Node
from region_clusters import Region, Regions, wait_for

import quorate

# A key remembers at most this many idempotency keys within this time.
WINDOW_KEYS, WINDOW_SECONDS = 4_096, 30


@pytest.fixture
def world() -> Iterator[Regions]:
    with Regions() as world:
        yield world


def with_strong_bucket(ring: Region) -> Region:
    ring.run("bucket create strong --conflict-rule strong")
    return ring


def post(node: Node, path: str, idempotency_key: str, body: str | None = None) -> tuple[int, Any]:
    with closing(HTTPConnection(node.http_address, timeout=WAIT_SECONDS)) as connection:
        connection.request("POST", f"/v1/buckets/{path}timeout=30s", body, {"Idempotency-Key": idempotency_key})
        response = connection.getresponse()
        return response.status, json.loads(response.read() or "null")


def test_clients_http_and_the_command_share_their_keys_across_failures(world: Regions) -> None:
    ring = with_strong_bucket(world.start("eu", 3))
    ring.db.counter("sold").add(2, idempotency_key="order")
    assert ring.db.bucket("strong").increment("sold", 2, idempotency_key="order") == 2
    assert ring.db.bucket("strong").increment("sold") == 3
    for node in ring.nodes:
        node.kill()
        db = ring.connect()
        db.counter("sold").add(2, idempotency_key="order")
        assert db.bucket("strong").increment("sold", 2, idempotency_key="order") == 2
        ring.revive()
        node.wait()
        assert post(node, "default/counters/sold?", "order", '{"add":2}') == (204, None)
        assert post(node, "strong/increment/sold?by=2&", "order") == (200, {"number": 2})
    ring.run("kv counter add sold 2 --idempotency-key order")
    assert ring.run("kv increment sold --bucket strong --by 2 --idempotency-key order") == "2\n"
    assert post(ring.nodes[0], "strong/increment/sold?by=5&", "order")[0] == 400
    assert [ring.db.counter("sold").get(level="all"), ring.db.bucket("strong").increment("sold", 0)] == [2, 3]


def test_a_change_in_doubt_counts_once_when_it_is_repeated(world: Regions) -> None:
    ring = world.start("eu", 3)
    counter = ring.db.counter("sold")
    counter.add(1, level="all")
    for node in ring.nodes:
        with node.frozen(), pytest.raises(quorate.QuorateError) as failed:
            counter.add(10, idempotency_key=node.address, level="all", timeout=1)
        assert failed.value.maybe_applied
        ring.connect().counter("sold").add(10, idempotency_key=node.address, level="all")
    assert counter.get(level="all") == 31


def test_a_repeat_in_another_region_counts_once(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=1)
    with_strong_bucket(eu)
    wait_for(lambda: "strong" in [bucket.name for bucket in us.db.buckets()])
    for region in (us, eu, us):
        region.db.counter("sold").add(2, idempotency_key="order", level="each_quorum")
        assert region.db.bucket("strong").increment("sold", 2, idempotency_key="order") == 2
    assert [region.db.counter("sold").get() for region in (eu, us)] == [2, 2]


def test_only_http_has_keys_before_finalization_and_they_outlast_it(world: Regions) -> None:
    ring = with_strong_bucket(world.start("eu", 1, {"cluster.version": 4}))
    with pytest.raises(quorate.QuorateError, match="cluster version 5"):
        ring.db.counter("sold").add(idempotency_key="order", timeout=2)
    with pytest.raises(quorate.QuorateError, match="cluster version 5"):
        ring.db.bucket("strong").increment("sold", idempotency_key="order", timeout=2)
    for _ in range(2):
        assert post(ring.nodes[0], "default/counters/sold?", "order", '{"add":2}') == (204, None)
    ring.run("upgrade finalize")
    assert post(ring.nodes[0], "default/counters/sold?", "order", '{"add":2}') == (204, None)
    assert ring.db.counter("sold").get() == 2
    assert ring.db.bucket("strong").increment("sold", idempotency_key="order") == 1


@pytest.mark.long
def test_a_full_window_refuses_new_keys_and_forgets_none(world: Regions) -> None:
    ring = with_strong_bucket(world.start("eu", 1))
    buckets, began = [ring.connect().bucket("strong") for _ in range(16)], time.monotonic()

    def increment(order: int) -> int:
        return buckets[order % len(buckets)].increment("sold", idempotency_key=str(order))

    with ThreadPoolExecutor(len(buckets)) as pool:
        sums = list(pool.map(increment, range(WINDOW_KEYS)))
    if time.monotonic() - began >= WINDOW_SECONDS - 5:
        pytest.skip(f"this machine can't make {WINDOW_KEYS} increments in {WINDOW_SECONDS} seconds")
    with pytest.raises(quorate.OverloadedError, match="too many idempotency keys") as refused:
        buckets[0].increment("sold", idempotency_key="one more", timeout=2)
    assert not refused.value.maybe_applied
    assert [increment(0), buckets[0].increment("sold")] == [sums[0], WINDOW_KEYS + 1]


def test_a_bulk_change_fills_the_window_but_is_remembered(world: Regions) -> None:
    sold = world.start("eu", 1).db.map("sold")
    fields = {f"{number:01000}": 1 for number in range(260)}
    sold.edit(increment=fields, idempotency_key="first")
    sold.edit(increment=fields, idempotency_key="second")
    with pytest.raises(quorate.OverloadedError, match="too many idempotency keys") as refused:
        sold.increment("tea", idempotency_key="third", timeout=3)
    assert not refused.value.maybe_applied
    sold.edit(increment=fields, idempotency_key="first")
    assert set(sold.get().values()) == {2}
