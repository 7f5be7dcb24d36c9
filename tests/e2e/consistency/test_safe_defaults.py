"""At the default level, an update applies once, and nodes that never held a key neither report nor delete it."""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import binary
from region_clusters import Region, Regions, wait_for

import quorate
from quorate.testing import LocalCluster

CLIENTS, UPDATES = 4, 25


@pytest.fixture(scope="module")
def ring() -> Iterator[Region]:
    with Regions() as regions:
        yield regions.start("eu", 3)


@pytest.mark.parametrize("rule", ["siblings", "lww"])
def test_concurrent_updates_apply_once_each(ring: Region, rule) -> None:
    ring.db.ensure_bucket(rule, conflict_rule=rule)
    # An attempt that timed out on a busy machine would be a failover.
    buckets = [ring.connect(attempt_timeout=20).bucket(rule, codec=quorate.codecs.json) for _ in range(CLIENTS)]

    def add(bucket) -> list[int]:
        return [bucket.update("sum", lambda seen: max(seen, default=0) + 1).value for _ in range(UPDATES)]

    with ThreadPoolExecutor(2 * CLIENTS) as pool:
        sums = sorted(total for totals in pool.map(add, 2 * buckets) for total in totals)
    assert sums == list(range(1, 2 * CLIENTS * UPDATES + 1))
    assert list(buckets[0].get("sum", level="all").values) == [sums[-1]]


def test_the_small_side_of_a_partition_adds_but_neither_misses_nor_deletes() -> None:
    with LocalCluster(5, executable=binary(), buckets={"lww": "last-writer-wins"}) as cluster:
        db = cluster.client(timeout=30)
        lww = db.bucket("lww")

        def far_keys(bucket) -> Iterator[str]:
            keys = map(str, range(10_000))
            return (key for key in keys if not {"n1", "n2"} & {it.name for it in bucket.explain(key).owners})

        keys, profile = far_keys(db), next(far_keys(lww))
        login, visits, rights, cart, stock = (next(keys) for _ in range(5))
        db.put(login, "ann", level="all")
        context = db.get(login).context
        db.counter(visits).add(1_000, level="all")
        db.set(rights).add("admin", level="all")
        db.put(cart, "milk", level="all")
        db.map(stock).increment("tea", 3, level="all")
        lww.put(profile, "ann", level="all")

        cluster.partition([[0, 1], [2, 3, 4]], clients=0)
        db.counter(visits).add(1)
        db.map(stock).put("tea", 5)
        for refused in (
            lambda: db.get(login, timeout=3),
            lambda: db.exists(login, timeout=3),
            lambda: db.counter(visits).get(timeout=3),
            lambda: db.delete(login, timeout=3),
            lambda: db.set(rights).remove("admin", timeout=3),
            lambda: db.update(login, lambda _: quorate.DELETE, timeout=3),
            lambda: db.update(login, lambda _: quorate.UNCHANGED, timeout=3),
            lambda: lww.update(profile, lambda _: "nobody", timeout=3),
        ):
            with pytest.raises(quorate.QuorateError) as failure:
                refused()
            assert failure.value.retryable
        with pytest.raises(quorate.UnavailableError, match="none of the key's owners"):
            db.get(login, timeout=10)
        db.update(cart, lambda seen: b",".join([*seen, b"tea"]))
        assert db.get(cart).value == b"tea"
        with pytest.raises(quorate.UnavailableError, match="none of the key's owners"):
            db.update(cart, lambda _: quorate.DELETE)
        db.delete(login, context=context)

        cluster.heal()
        wait_for(lambda: db.counter(visits).get(level="all") == 1_001 and not db.exists(login, level="all"))
        wait_for(lambda: sorted(db.get(cart, level="all").values) == [b"milk", b"tea"])
        assert lww.get(profile, level="all").value == b"ann"
        wait_for(lambda: db.map(stock).get(level="all") == {"tea": 5})


@pytest.mark.parametrize("is_plain", [False, True])
def test_an_addition_through_an_owner_that_missed_the_delete_does_not_expire(is_plain) -> None:
    with LocalCluster(5, executable=binary()) as cluster:
        db = cluster.client(timeout=30)
        keys = map(str, range(10_000))
        key = next(it for it in keys if len({"n1", "n2"} & {owner.name for owner in db.explain(it).owners}) == 1)
        cart = db.set(key)
        cart.add("milk", ttl=3_600, level="all")

        cluster.partition([[0, 1], [2, 3, 4]], clients=1)
        db.delete(key) if is_plain else cart.delete()
        cluster.partition([[0, 1], [2, 3, 4]], clients=0)
        cart.add("tea")
        assert db.get(key).expires_at is not None

        cluster.heal()
        wait_for(lambda: cart.get(level="all") == {"tea"})
        assert db.get(key, level="all").expires_at is None


def test_an_update_through_an_owner_that_missed_a_touch_does_not_undo_it() -> None:
    with LocalCluster(5, executable=binary()) as cluster:
        db = cluster.client(timeout=30)
        keys = map(str, range(10_000))
        key = next(it for it in keys if len({"n1", "n2"} & {owner.name for owner in db.explain(it).owners}) == 1)
        db.put(key, "milk", ttl=3_600, level="all")

        cluster.partition([[0, 1], [2, 3, 4]], clients=1)
        db.touch(key, 86_400)
        extended = db.get(key, level="quorum").expires_at
        cluster.partition([[0, 1], [2, 3, 4]], clients=0)
        with pytest.raises(quorate.QuorateError):
            db.update(key, lambda _: "tea", timeout=5)

        cluster.heal()
        db.update(key, lambda _: "jam", level="all")
        assert db.get(key, level="all").expires_at >= extended


@pytest.mark.parametrize("rule", ["siblings", "lww"])
def test_an_update_keeps_a_concurrent_touch(ring: Region, rule) -> None:
    ring.db.ensure_bucket(rule, conflict_rule=rule)
    # An attempt that timed out on a busy machine would be a failover.
    updating, touching = (ring.connect(attempt_timeout=20).bucket(rule) for _ in range(2))
    keys = [f"touched{number}" for number in range(60)]
    with ThreadPoolExecutor(1) as pool:
        for number, key in enumerate(keys):
            updating.put(key, "old", ttl=3_600, level="all")
            update = pool.submit(updating.update, key, lambda _: "new")
            time.sleep(number % 20 * 0.0003)
            assert touching.touch(key, 86_400)
            update.result()
    # The coordinator's own copy may be written after the touch is acknowledged.
    wait_for(lambda: all(touching.get(key, level="all").expires_at.timestamp() > time.time() + 7_200 for key in keys))
