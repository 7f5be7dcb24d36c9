"""Cache buckets evict, and space pressure frees expired data long before `reap.after`."""

import os
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest
from cluster import slow_disk
from region_clusters import Region, Regions, wait_for, wait_for_replication

from quorate import Bucket, Context, QuorateError

RULES = ("siblings", "lww", "strong")
QUOTA, LARGE = 1_000_000, 20_000
SMALL_QUOTA, TINY = 40_000, 8
SMALL_STORE = {"max_bytes": 8 << 20}

# A record takes at least this much besides its value.
OVERHEAD = 90


@pytest.fixture
def world() -> Iterator[Regions]:
    with Regions() as regions:
        yield regions


def ensure(ring: Region, rule: str, quota: int, when_full: str = "evict") -> Bucket[bytes]:
    # The nodes of a new cluster first have to agree on its version.
    wait_for(lambda: ring.metric("cluster_version") >= 5 * len(ring.nodes))
    return ring.db.ensure_bucket(rule, conflict_rule=rule, max_bytes=quota, when_full=when_full)


def write_ten_quotas(cache: Bucket[bytes], quota: int, size: int, batch: int) -> None:
    """Also checks that an entry which is read outlives them, and that a longer TTL protects nothing."""
    cache.put("read", bytes(size), ttl=1_800)
    cache.put("forever", bytes(size))
    for first in range(0, 10 * quota // (size + OVERHEAD), batch):
        for _ in range(batch):
            cache.get("read")
        if batch == 1:
            cache.put(str(first), os.urandom(size), ttl=3_600)
        else:
            results = cache.put_many({str(first + at): os.urandom(size) for at in range(batch)}, ttl=3_600)
            assert [result for result in results if isinstance(result, QuorateError)] == []
    assert [cache.exists(key) for key in ("0", "forever", "read")] == [False, False, True]


def fits(write: Callable[[str], object]) -> bool:
    try:
        write(os.urandom(8).hex())
    except QuorateError as error:
        if error.code != "storage_full":
            raise
        return False
    return True


def fill(write: Callable[[str], object]) -> None:
    assert not all(fits(write) for _ in range(5_000)), "no write was refused"


def test_a_cache_evicts_its_own_entries_and_counts_them(world: Regions) -> None:
    ring, quota = world.start("eu"), QUOTA // 2
    cache = ensure(ring, "lww", quota)
    ring.db.put("cart", bytes(LARGE), ttl=1_800)
    write_ten_quotas(cache, quota, LARGE, 5)
    wait_for(lambda: ring.metric("bucket_stored_bytes") < quota)
    wait_for(lambda: ring.metric("bucket_evicted_keys_total") + len(list(cache.scan())), lambda keys: keys == 252)
    assert ring.metric("bucket_evicted_bytes_total") > 9 * quota
    assert ring.db.exists("cart")


@pytest.mark.long
@pytest.mark.parametrize("batch", [1, 20])
@pytest.mark.parametrize(("quota", "size", "down"), [(QUOTA, LARGE, 0), (QUOTA, LARGE, 1), (SMALL_QUOTA, TINY, 0)])
def test_ten_quotas_pass_through_a_cache(world: Regions, quota: int, size: int, down: int, batch: int) -> None:
    ring = world.start("eu", 3)
    caches, keys = [ensure(ring, rule, quota) for rule in RULES], [str(number) for number in range(10)]
    for bucket in (ring.db, *caches):
        bucket.put_many(dict.fromkeys(keys, "old" * 20), ttl=1_800)
    wait_for(lambda: ring.metric("store_records") == 3 * 4 * len(keys))
    if down:
        ring.nodes[2].kill()
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda cache: write_ten_quotas(cache, quota, size, batch), caches))
    if not down:
        wait_for(lambda: ring.metric("bucket_stored_bytes") < ring.metric("bucket_stored_limit_bytes"))
    assert ring.metric("bucket_evicted_bytes_total") > 8 * quota * len(caches)

    # Every quorum now includes the node that was down, which still has the old values.
    ring.nodes[0].kill()
    ring.revive()
    assert all(ring.db.get_many(keys))
    for cache in caches:
        assert cache.get_many(keys) == [None] * len(keys)


@pytest.mark.long
def test_a_cache_accepts_writes_while_a_slow_disk_prolongs_its_audits(world: Regions) -> None:
    ring = world.start("eu", 3)
    cache = ensure(ring, "lww", SMALL_QUOTA)
    ring.nodes[2].start(LD_PRELOAD=slow_disk(ring.cluster.folder))
    for node in ring.nodes:
        node.wait_for_peers(2)
    wait_for(lambda: ring.metric("reap_waiting") == 0)
    # Each round of an audit waits for a slow flush.
    until = time.monotonic() + 100
    while time.monotonic() < until:
        results = cache.put_many({os.urandom(4).hex(): bytes(TINY) for _ in range(50)})
        assert [result for result in results if isinstance(result, QuorateError)] == []
        time.sleep(0.5)
    wait_for(lambda: ring.metric("reap_removed_keys_total"))


@pytest.mark.long
@pytest.mark.parametrize("rule", ["lww", "strong"])
def test_a_cache_without_room_for_tombstones_refuses_only_new_keys(world: Regions, rule: str) -> None:
    ring = world.start("eu", 3, {"max_bytes": 4 << 20})
    cache = ensure(ring, rule, SMALL_QUOTA)
    cache.put("evicted", bytes(200))
    ring.nodes[2].kill()
    wait_for(lambda: ring.metric("reap_waiting") >= 2)
    fill(lambda key: cache.put(key * 10, bytes(200)))
    assert ring.metric("reap_removed_keys_total") == 0
    assert 4 * SMALL_QUOTA < ring.metric("bucket_stored_bytes") / 2 < 1 << 20
    assert "takes no new keys" in ring.run("status", code=None)
    assert len(list(cache.scan())) * (200 + 160 + 2 * OVERHEAD) > 0.8 * SMALL_QUOTA
    assert not cache.exists("evicted")
    cache.put("evicted", "again")
    ring.db.put("cart", bytes(LARGE))
    ring.revive()
    wait_for(lambda: ring.metric("bucket_stored_bytes") < 3 * SMALL_QUOTA)
    wait_for(lambda: fits(lambda key: cache.put(key, bytes(200))))


@pytest.mark.long
@pytest.mark.parametrize("regions", [1, 2])
def test_a_cache_of_short_values_shrinks_once_reaping_is_on_again(world: Regions, regions: int) -> None:
    rings = [world.start("eu", 3)] if regions == 1 else world.linked({}, eu=1, us=1)
    cache = ensure(rings[0], "lww", 10 * QUOTA)
    for _ in range(50):
        results = cache.put_many({os.urandom(490).hex(): bytes(TINY) for _ in range(100)})
        assert [result for result in results if isinstance(result, QuorateError)] == []
    # Unlike an outage, this prevents audits without restarting any node's timeouts.
    rings[0].run("settings set reap.after off --force")
    time.sleep(5)
    rings[0].run(f"bucket set lww --max-bytes {SMALL_QUOTA}")
    wait_for(lambda: len(list(cache.scan())) < SMALL_QUOTA // 1_000)
    assert fits(lambda key: cache.put(key, bytes(TINY)))
    rings[0].run("settings set reap.after 1h --force")
    wait_for(lambda: all(ring.metric("bucket_stored_bytes") < len(ring.nodes) * SMALL_QUOTA for ring in rings))
    wait_for(lambda: fits(lambda key: rings[-1].db.bucket("lww").put(key, bytes(TINY))))


@pytest.mark.long
def test_a_cache_evicts_from_the_partitions_that_an_absent_custodian_blocks(world: Regions) -> None:
    ring, quota, keys = world.start("eu", 6), QUOTA // 2, [f"old{number}" for number in range(100)]
    cache = ensure(ring, "lww", quota)
    ring.run("settings set ring.fallbacks 1 --force")
    cache.put_many(dict.fromkeys(keys, "old" * 20), ttl=1_800, level="all")
    ring.run("reap --yes")
    ring.nodes[5].kill()
    ring.run("settings set reap.after 1s --force", code=None)
    wait_for(lambda: "it blocks" in ring.run("status", code=None))
    write_ten_quotas(cache, quota, LARGE, 5)
    wait_for(lambda: ring.metric("reap_removed_keys_total"))
    ring.revive()
    wait_for(lambda: ring.metric("store_records") == 3 * len(list(cache.scan())))
    assert cache.get_many(keys, level="all") == [None] * len(keys)


@pytest.mark.long
@pytest.mark.parametrize("rule", ["lww", "strong"])
def test_a_cache_whose_quota_exceeds_the_store_makes_room(world: Regions, rule: str) -> None:
    ring = world.start("eu", 1, SMALL_STORE)
    cache = ensure(ring, rule, 1_000 * QUOTA)
    ring.db.put("cart", bytes(LARGE), ttl=1_800)
    for _ in range(2 * SMALL_STORE["max_bytes"] // LARGE):
        wait_for(lambda: fits(lambda key: cache.put(key, os.urandom(LARGE))))
    wait_for(lambda: fits(lambda key: ring.db.put(key, bytes(LARGE))))
    assert ring.db.exists("cart")


@pytest.mark.long
@pytest.mark.parametrize("quota", [QUOTA, 1_000 * QUOTA], ids=["full bucket", "full store"])
def test_expired_strong_values_are_freed_while_a_node_is_down(world: Regions, quota: int) -> None:
    ring = world.start("eu", 3, SMALL_STORE)
    bucket = ensure(ring, "strong", quota, "reject")
    bucket.put("touched", bytes(LARGE), ttl=10)
    assert bucket.touch("touched", 3_600)
    ring.nodes[0].kill()
    fill(lambda key: bucket.put(key, os.urandom(5 * LARGE), ttl=10))
    wait_for(lambda: ring.metric("reap_stripped_records_total"))
    wait_for(lambda: all(fits(lambda key: bucket.put(key, bytes(LARGE), ttl=1)) for _ in range(5)))
    assert bucket.get("touched").value == bytes(LARGE)
    assert ring.metric("reap_removed_keys_total") == 0


@pytest.mark.long
def test_pressure_reaps_expired_counters_but_not_deletes(world: Regions) -> None:
    ring = world.start("eu", 3)
    bucket = ensure(ring, "siblings", SMALL_QUOTA // 4, "reject")
    bucket.counter("live").add(7)
    bucket.put("deleted", "v")
    bucket.delete("deleted", level="all")
    fill(lambda key: bucket.counter(key).add(1, ttl=5))
    wait_for(lambda: ring.metric("reap_removed_keys_total"))
    wait_for(lambda: fits(lambda key: bucket.counter(key).add(1)))
    assert bucket.counter("live").get() == 7
    # The command fails if the key has no record.
    ring.run("reap deleted --bucket siblings")


@pytest.mark.long
def test_pressure_in_a_secondary_region_starts_an_audit_in_the_primary(world: Regions) -> None:
    eu, us = world.start("eu"), world.start("us", 1, SMALL_STORE)
    eu.add(us)
    wait_for_replication(eu)
    us.db.counter("expired").add(1, ttl=1, level="each_quorum")
    fill(lambda key: us.db.put(key, os.urandom(5 * LARGE)))
    wait_for(lambda: eu.metric("reap_removed_keys_total") == 1)


@pytest.mark.long
def test_hidden_values_and_concurrently_emptied_sets_are_reaped(world: Regions) -> None:
    eu, us = world.linked({"buckets.lww.conflict_rule": "lww"}, eu=1, us=1)
    for bucket in (eu.db, eu.db.bucket("lww")):
        context = bucket.put("deleted", "first").context
        bucket.put_many({"deleted": "concurrent", "expired": "concurrent"})
        # A delete hides a value that it has not read only if that value has lost already.
        bucket.put("deleted", "winner", context=Context.EMPTY, expires_at=datetime(2020, 1, 1, tzinfo=UTC))
        bucket.delete("deleted", context=context)
        bucket.put("expired", "winner", context=Context.EMPTY, ttl=1)
    eu.db.set("emptied").add("a", "b", level="each_quorum")
    eu.kill()
    us.db.set("emptied").remove("a")
    us.kill()
    eu.revive()
    eu.db.set("emptied").remove("b")
    us.revive()
    eu.run("settings set reap.after 1s --force")
    wait_for(lambda: eu.metric("store_records") == us.metric("store_records") == 2)
    assert [found.value for found in us.db.get_many(["deleted", "expired"])] == [b"concurrent"] * 2


@pytest.mark.long
def test_tombstones_of_a_cache_leave_room_for_other_buckets(world: Regions) -> None:
    ring = world.start("eu", 3, SMALL_STORE)
    cache = ensure(ring, "strong", 2 << 30)
    ring.nodes[2].kill()
    wait_for(lambda: ring.metric("reap_waiting") >= 2)
    for _ in range(5):
        fill(lambda key: [cache.put(f"{key}{at:900}", bytes(100)) for at in range(2)])
        ring.db.put(os.urandom(8).hex(), bytes(100), level="quorum")
