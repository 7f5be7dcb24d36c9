"""The storage options of a bucket apply in all regions."""

import json
from typing import Any

import pytest
from region_clusters import Region, Regions, wait_for, wait_for_replication

pytestmark = pytest.mark.long

QUOTA, PAGE = 1_000_000, b"tea " * 5_000


def describe(region: Region) -> Any:
    return json.loads(region.run("bucket describe pages --output json"))


def test_a_new_region_compresses_and_can_turn_that_off_everywhere(world: Regions) -> None:
    eu, us = world.start("eu"), world.start("us")
    eu.db.ensure_bucket("pages", compression="zstd").put("home", PAGE)
    eu.add(us)
    wait_for_replication(eu)
    for region in (eu, us):
        region.run("node compact")
        assert describe(region)["compression_ratio"] > 2
        assert region.db.bucket("pages").get_value("home") == PAGE
    us.db.ensure_bucket("pages", compression="none")
    wait_for(lambda: describe(eu)["compression"] == "none")


@pytest.mark.parametrize("rule", ["lww", "strong"])
def test_evictions_apply_in_all_regions(world: Regions, rule: str) -> None:
    eu, us = world.linked({"buckets.pages.conflict_rule": rule}, eu=1, us=1)
    cache = us.db.ensure_bucket("pages", max_bytes=QUOTA, when_full="evict", compression="zstd")
    wait_for(lambda: describe(eu)["when_full"] == "evict")
    us.db.put("cart", PAGE, ttl=1_800)
    for number in range(3 * QUOTA // len(PAGE)):
        cache.put(str(number), PAGE, ttl=3_600)
    wait_for_replication(eu)
    wait_for(lambda: all(region.metric("bucket_stored_bytes") < QUOTA for region in (eu, us)))
    for region in (eu, us):
        assert [region.db.bucket("pages").exists(key) for key in ("0", str(number))] == [False, True]
        assert region.db.get_value("cart") == PAGE


def test_a_later_reject_overrides_an_evict_that_has_not_arrived(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=1)
    us.kill()
    eu.run("bucket set pages --max-bytes 1MB --when-full evict --compression zstd")
    eu.kill()
    us.revive()
    us.nodes[0].wait()
    us.run("bucket set pages --when-full reject")
    eu.revive()
    wait_for_replication(us)
    wait_for(lambda: describe(us)["compression"] == "zstd" and describe(eu)["when_full"] == "reject")
    assert describe(us)["when_full"] == "reject"
