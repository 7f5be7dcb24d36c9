"""Regions share the definitions of secondary indexes, and each indexes its own records."""

from typing import Any

import pytest
from region_clusters import Region, Regions, wait_for, wait_for_replication
from workloads import STRONG

import quorate

MINE = {"mine": ["user", "at"]}


def bucket(region: Region, name: str) -> quorate.Bucket[Any]:
    return region.db.bucket(name, codec=quorate.codecs.json)


def wait_for_index(orders: quorate.Bucket[Any]) -> None:
    wait_for(lambda: [(index.name, index.is_ready) for index in orders.indexes()] == [("mine", True)])


def keys_of(orders: quorate.Bucket[Any], user: str) -> list[bytes]:
    return [item.key for item in orders.index("mine").iterate(user)]


def test_an_index_reaches_the_other_region_and_finds_replicated_values(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=1)
    near, far = bucket(eu, "orders"), bucket(us, "orders")
    near.put("tea", {"user": "ann", "at": 2}, level="each_quorum")
    far.put("pot", {"user": "ann", "at": 1}, level="each_quorum")

    eu.db.ensure_bucket("orders", indexes=MINE)
    wait_for_index(far)
    assert keys_of(near, "ann") == keys_of(far, "ann") == [b"pot", b"tea"]

    us.kill()
    near.put("pot", {"user": "bob", "at": 1})
    near.put("cup", {"user": "ann", "at": 3})
    near.delete("tea")
    us.revive()
    wait_for_replication(eu)
    eu.kill()
    assert (keys_of(far, "ann"), keys_of(far, "bob")) == ([b"cup"], [b"pot"])

    eu.revive()
    far.drop_index("mine")
    wait_for(lambda: near.indexes() == [])


def test_a_region_that_is_added_later_builds_the_index(world: Regions) -> None:
    eu, us = world.start("eu"), world.start("us")
    orders = eu.db.ensure_bucket("orders", codec=quorate.codecs.json, indexes=MINE)
    orders.put("tea", {"user": "ann", "at": 1})
    eu.add(us)
    wait_for_replication(eu)
    wait_for_index(bucket(us, "orders"))
    assert keys_of(bucket(us, "orders"), "ann") == [b"tea"]


def test_queries_of_a_strong_bucket_follow_the_primary(world: Regions) -> None:
    eu, us = world.linked(STRONG, eu=1, us=1)
    eu.db.ensure_bucket("strong", indexes=MINE)
    bucket(eu, "strong").put_many({"pot": {"user": "ann", "at": 1}, "tea": {"user": "ann", "at": 2}})
    for primary, secondary, earlier, user in ((us, eu, "ann", "bob"), (eu, us, "bob", "eve")):
        with pytest.raises(quorate.InvalidRequestError, match=f"only in the primary region, {secondary.name}"):
            keys_of(bucket(primary, "strong"), earlier)
        assert keys_of(bucket(secondary, "strong"), earlier) == [b"pot", b"tea"]

        primary.run(f"region promote {primary.name}")
        orders = bucket(primary, "strong")
        wait_for_index(orders)
        assert keys_of(orders, earlier) == [b"pot", b"tea"]

        orders.put("tea", {"user": user, "at": 2})
        bucket(secondary, "strong").put("pot", {"user": user, "at": 1})
        assert (keys_of(orders, earlier), keys_of(orders, user)) == ([], [b"pot", b"tea"])
