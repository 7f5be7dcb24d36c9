"""Lists, scans and TTLs on nodes that have missed writes."""

import time
from collections.abc import Callable

import pytest
from cluster import binary

import quorate
from quorate.testing import LocalCluster

ITEMS = 50


def owners(cluster: LocalCluster, bucket: quorate.Bucket | quorate.Group, key: str) -> list[int]:
    return [cluster.names.index(owner.name) for owner in bucket.explain(key).owners]


def test_a_lone_node_lists_nothing_unless_the_level_is_one() -> None:
    with LocalCluster(3, executable=binary()) as cluster:
        db = cluster.client(timeout=30)
        db.group("orders").put("old", "x", level="all")
        db.ranking("scores").add("ann", 1, level="all")
        cluster.kill(1, 2)
        bucket = db.bucket("default", timeout=2)
        group, ranking = bucket.group("orders"), bucket.ranking("scores")
        calls: list[Callable[[], object]] = [
            bucket.group("empty").list,
            bucket.group("empty").count,
            bucket.group("empty").clear,
            lambda: group.trim(keep_last=5),
            ranking.count,
            lambda: bucket.ranking("empty").top(3),
            lambda: list(bucket.scan()),
        ]
        for call in calls:
            with pytest.raises(quorate.QuorateError, match="level `one`") as raised:
                call()
            assert raised.value.retryable
        lone = db.bucket("default", level="one")
        assert (lone.group("orders").count(), lone.ranking("scores").count(), list(lone.scan())) == (1, 1, [])


def test_a_group_is_listed_by_an_owner_and_a_fallback_but_not_by_fallbacks_alone() -> None:
    with LocalCluster(5, executable=binary()) as cluster:
        db = cluster.client(timeout=30)
        group = db.group("orders")
        group.put_many({f"{number:02}": "x" for number in range(ITEMS)}, level="all")
        db.put_many({f"{number:02}": "x" for number in range(ITEMS)}, level="all")
        first, *others = owners(cluster, group, "00")
        cluster.kill(*others)
        assert group.count() == len(list(db.scan())) == ITEMS
        cluster.kill(first)
        group = db.bucket("default", timeout=2).group("orders")
        for call in (group.list, group.count, group.clear):
            with pytest.raises(quorate.QuorateError):
                call()


@pytest.mark.parametrize("call", ["list", "count", "scan"])
def test_a_strong_key_that_is_not_listed_does_not_return(call: str) -> None:
    with LocalCluster(3, executable=binary()) as cluster:
        db = cluster.client(timeout=30)
        bucket = db.ensure_bucket("strong", conflict_rule="strong")
        group = bucket.group("orders")
        keys = bucket if call == "scan" else group
        first, second, stale = owners(cluster, keys, "key")
        cluster.kill(stale)
        keys.put("key", "x")
        # Only the first owner accepts the delete.
        cluster.pause(second)
        with pytest.raises(quorate.QuorateError):
            keys.delete("key", timeout=1)
        cluster.kill(second)
        cluster.restart(stale)
        listings: dict[str, Callable[[], int]] = {
            "list": lambda: len(group.list().items),
            "count": group.count,
            "scan": lambda: len(list(bucket.scan())),
        }
        listed = listings[call]()
        cluster.kill(first)
        cluster.restart(second)
        assert listed == (keys.get("key") is not None)


def test_an_addition_that_only_an_absent_node_has_does_not_undo_a_shorter_ttl() -> None:
    with LocalCluster(3, executable=binary()) as cluster:
        db = cluster.client(timeout=30)
        members = db.set("members")
        members.add("old", ttl=3600, level="all")
        cluster.kill(1, 2)
        members.add("apart", level="one")
        cluster.kill(0)
        cluster.restart(1, 2)
        assert db.expire("members", 1)
        time.sleep(1)
        cluster.restart(0)
        assert members.get(level="all") == set()
        members.add("new", level="all")
        assert members.get(level="all") == {"new"}
