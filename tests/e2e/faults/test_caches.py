"""A full cache keeps what is in use, and goes on caching while nodes are down or being replaced."""

import json
import re
import threading
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest
from cluster import Node
from region_clusters import Region, Regions, wait_for

from quorate import Bucket, QuorateError

QUOTA, VALUE = 256 << 10, bytes(2_000)

# With its name and its version, an entry takes about this much.
ENTRY_BYTES = len(VALUE) + 170
ENTRIES = QUOTA // ENTRY_BYTES

HOT = [f"hot{number}" for number in range(10)]


@pytest.fixture
def world() -> Iterator[Regions]:
    with Regions() as regions:
        yield regions


def ensure(ring: Region, quota: int = QUOTA, rule: str = "lww") -> Bucket[bytes]:
    wait_for(lambda: ring.metric("cluster_version") >= 5 * len(ring.nodes))
    return ring.db.ensure_bucket("cache", conflict_rule=rule, max_bytes=quota, when_full="evict")


def put_all(bucket: Bucket[bytes], keys: Iterable[str], ttl: float | None = 86_400) -> None:
    results = bucket.put_many(dict.fromkeys(keys, VALUE), ttl=ttl)
    assert [result for result in results if isinstance(result, QuorateError)] == []


def read_through(cache: Bucket[bytes], keys: list[str]) -> int:
    """Stores the keys that are missing, with a short TTL, and returns their number."""
    missing = [key for key, found in zip(keys, cache.get_many(keys), strict=True) if not found]
    put_all(cache, missing, ttl=600)
    return len(missing)


def churn(cache: Bucket[bytes], name: str, quotas: int) -> int:
    """Writes entries that are never read, beside reads of the hot ones. Returns the misses of those."""
    read_through(cache, HOT)
    misses = 0
    for first in range(0, quotas * ENTRIES, 10):
        misses += read_through(cache, HOT)
        put_all(cache, (f"{name}{number}" for number in range(first, first + 10)))
    return misses


def entries(cache: Bucket[bytes]) -> int:
    return sum(1 for _ in cache.scan())


def assert_is_full(cache: Bucket[bytes], capacity: int = ENTRIES) -> None:
    assert wait_for(lambda: entries(cache), lambda found: found <= 0.97 * capacity) >= 0.75 * capacity


def cut_quota(ring: Region, quota: int) -> None:
    """Waits without scanning, which would count as reads."""
    ring.run(f"bucket set cache --max-bytes {quota}")
    wait_for(lambda: ring.metric("bucket_stored_bytes") < len(ring.nodes) * quota)


@pytest.mark.parametrize("rule", ["lww", pytest.param("strong", marks=pytest.mark.long)])
def test_hot_entries_stay_and_tombstones_displace_nothing_while_a_node_is_down(world: Regions, rule: str) -> None:
    ring = world.start("eu", 3)
    cache = ensure(ring, rule=rule)
    assert churn(cache, "before", 2) == 0
    ring.nodes[2].kill()
    assert churn(cache, "during", 15) == 0
    assert ring.metric("bucket_stored_bytes") > 2 * 1.2 * QUOTA
    assert_is_full(cache)
    wait_for(lambda: ring.run("status", code=None), lambda text: re.search(r"tombstones.* cache .*room for", text))
    assert "cache_tombstones" in ring.run("status --output json", code=None)
    ring.revive()
    wait_for(lambda: ring.metric("bucket_stored_bytes") < 3 * QUOTA)
    assert_is_full(cache)


def test_expired_entries_go_first(world: Regions) -> None:
    ring = world.start("eu", 3)
    cache, old = ensure(ring, 8 * QUOTA), [f"old{number}" for number in range(4 * ENTRIES)]
    put_all(cache, old, ttl=None)
    put_all(cache, (f"short{number}" for number in range(2 * ENTRIES)), ttl=1)
    wait_for(lambda: not cache.exists(f"short{2 * ENTRIES - 1}"))
    put_all(cache, (f"new{number}" for number in range(2 * ENTRIES)))
    wait_for(lambda: ring.metric("bucket_stored_bytes") < 3 * 0.95 * 8 * QUOTA)
    assert entries(cache) == 6 * ENTRIES


def test_a_lower_quota_evicts_no_more_than_it_must_from_entries_that_look_alike(world: Regions) -> None:
    ring = world.start("eu", 3)
    cache, old = ensure(ring, 8 * QUOTA), [f"old{number}" for number in range(6 * ENTRIES)]
    put_all(cache, old)
    # This scan reads every entry.
    assert entries(cache) == len(old)
    time.sleep(1)
    for _ in range(3):
        cache.get_many(old[:10], level="all")
    cut_quota(ring, QUOTA)
    assert_is_full(cache)
    assert read_through(cache, old[:10]) == 0


@pytest.mark.long
def test_hot_entries_are_safe_again_after_their_first_read_since_a_restart(world: Regions) -> None:
    ring = world.start("eu")
    cache = ensure(ring)
    assert churn(cache, "before", 2) == 0
    # A node that restarts with a full cache evicts at once, and would choose its victims before that first read.
    assert_is_full(cache)
    cache.delete_many([f"before{number}" for number in range(2 * ENTRIES - 20, 2 * ENTRIES)])
    ring.kill()
    ring.revive()
    ring.nodes[0].wait()
    assert churn(cache, "after", 2) == 0


@pytest.mark.long
def test_a_restarted_node_leaves_eviction_to_the_owners_that_have_seen_the_reads(world: Regions) -> None:
    ring = world.start("eu", 3)
    cache = ensure(ring)
    assert churn(cache, "before", 2) == 0
    for node in ring.nodes:
        node.kill()
        assert churn(cache, f"without {node.name}", 1) == 0
        node.start()
        assert churn(cache, f"with {node.name}", 3) == 0
    assert_is_full(cache)


@pytest.mark.long
def test_a_tenfold_cut_of_a_large_quota_keeps_the_hot_entries(world: Regions) -> None:
    ring, count = world.start("eu", 3), 100 * ENTRIES
    cache, hot = ensure(ring, 120 * QUOTA), [str(number) for number in range(count // 30)]
    for first in range(0, count, ENTRIES):
        put_all(cache, map(str, range(first, first + ENTRIES)))
    for _ in range(3):
        cache.get_many(hot)
    cut_quota(ring, 10 * QUOTA)
    assert_is_full(cache, 10 * ENTRIES)
    assert cache.get_many(hot).count(None) <= len(hot) / 20


@pytest.mark.long
def test_deletes_cannot_fill_the_store_through_a_cache_that_is_below_its_quota(world: Regions) -> None:
    ring = world.start("eu", 3, {"max_bytes": 8 << 20})
    cache = ensure(ring, 1 << 40)
    ring.nodes[2].kill()
    for turn in range(500):
        keys = {f"{turn}{number:500}": VALUE for number in range(20)}
        results = cache.put_many(keys, return_errors=True)
        if any(isinstance(result, QuorateError) for result in results):
            break
        cache.delete_many(keys)
    assert {result.code for result in results if isinstance(result, QuorateError)} == {"storage_full"}
    assert ring.metric("bucket_stored_bytes") < 2 * (2 << 20)
    put_all(ring.db, HOT)


@pytest.mark.long
def test_listing_a_group_protects_its_items(world: Regions) -> None:
    cache = ensure(world.start("eu"))
    group = cache.group("front page")
    group.put_many(dict.fromkeys(HOT, VALUE))
    for first in range(0, 3 * ENTRIES, 10):
        assert len(group.list(values=True).items) == len(HOT)
        put_all(cache, map(str, range(first, first + 10)))


def replace(ring: Region, node: Node) -> None:
    ring.cluster.replace_disk(node)
    node.start()
    commit = wait_for(lambda: re.search(r"ring commit --epoch \d+ --plan \w+", ring.run("ring plan", code=None)))
    ring.run(f"{commit[0]} --wait")


def dead_records(ring: Region) -> int:
    return sum(bucket["dead_records"] for bucket in json.loads(ring.run("bucket list --output json")))


@pytest.mark.long
@pytest.mark.parametrize(("nodes", "replaced"), [(3, 2), (5, 5)])
def test_nodes_are_replaced_in_turn_beside_a_busy_cache(world: Regions, nodes: int, replaced: int) -> None:
    ring = world.start("eu", nodes)
    cache, sessions, is_done = ensure(ring), ring.db.bucket("sessions"), threading.Event()
    deleted = [f"deleted{number}" for number in range(50)]
    put_all(sessions, deleted, ttl=None)

    def serve() -> tuple[int, int]:
        misses = 0
        for turn in count(1):
            misses += read_through(cache, HOT)
            put_all(cache, (f"{turn} {number}" for number in range(10)))
            put_all(sessions, [f"session{turn}"], ttl=1)
            if is_done.wait(0.05):
                break
        return misses, turn * len(HOT)

    with ThreadPoolExecutor() as pool:
        serving = pool.submit(serve)
        try:
            for at, node in enumerate(ring.nodes[:replaced]):
                replace(ring, node)
                for key in deleted[at::replaced]:
                    sessions.delete(key)
        finally:
            is_done.set()
    misses, reads = serving.result()
    assert misses <= len(HOT) + reads / 20
    assert dead_records(ring) > len(deleted)
    ring.run("settings set reap.lock_out_after 1s --force", code=None)
    ring.run("settings set reap.after 1s --force", code=None)
    wait_for(lambda: dead_records(ring) == 0)
    assert sessions.get_many(deleted, level="all") == [None] * len(deleted)
