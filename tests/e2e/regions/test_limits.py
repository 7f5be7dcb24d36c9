"""What regions refuse: changes in a closed region, and limits that their records would exceed."""

import json

import pytest
from region_clusters import EXIT_REFUSED, EXIT_UNAVAILABLE, Region, Regions, wait_for


def commit(region: Region, code: int = 0) -> str:
    plan = json.loads(region.run("ring plan --output json"))["plan"]
    return region.run(f"ring commit --epoch {plan['epoch']} --plan {plan['hash']}", code=code)


@pytest.mark.long
def test_a_closed_region_refuses_changes_to_users_until_it_reopens(world: Regions) -> None:
    eu, us, ap = world.linked(eu=1, us=1, ap=2)
    eu.credentials["token"] = us.credentials["token"] = eu.run("auth add root --operator").strip()
    eu.run("auth add shop --read carts")
    users = wait_for(lambda: us.run("auth list", code=None), lambda listed: "shop" in listed)
    # The removal waits until a majority in every remaining region has the key.
    ap.nodes[0].kill()
    us.db.put("key", "v")
    eu.run("region remove us --yes --no-wait")
    wait_for(lambda: us.status()["change"])
    for line in ("add mail --read carts", "grant shop --write carts", "method shop token", "remove shop"):
        assert "serves no clients" in us.run(f"auth {line}", code=EXIT_UNAVAILABLE)
    assert us.run("auth list") == users
    eu.add(us)
    us.run("auth remove shop")
    wait_for(lambda: "shop" not in eu.run("auth list"))


@pytest.mark.long
def test_a_key_has_at_most_30_replicas_over_all_regions(world: Regions) -> None:
    eu, *_ = world.linked({"cluster.replicas": 7}, eu=1, us=1, ap=1, sa=1)
    eu.add(af := world.start("af", 1, {"cluster.replicas": 1}))
    assert "at most 30" in eu.add(world.start("oc", 1, {"cluster.replicas": 2}), code=EXIT_REFUSED)
    assert "at most 30" in af.run("ring stage replicas 3", code=EXIT_REFUSED)
    af.run("ring stage replicas 2")
    eu.add(world.start("me", 1, {"cluster.replicas": 1}))
    assert "at most 30" in commit(af, EXIT_REFUSED)


@pytest.mark.long
def test_a_bucket_change_that_was_staged_before_linking_cannot_be_committed(world: Regions) -> None:
    eu, us = world.start("eu"), world.start("us")
    for region in (eu, us):
        region.run("ring stage bucket locks --conflict-rule strong")
    eu.add(us)
    for region in (eu, us):
        assert "quorate bucket set" in commit(region, EXIT_REFUSED)
        region.run("ring clear")
        region.run("ring stage replicas 2")
        commit(region)
        assert "locks" not in region.run("bucket list")


@pytest.mark.long
def test_a_new_region_needs_the_same_value_limit(world: Regions) -> None:
    eu, us = world.start("eu"), world.start("us", 1, {"value_bytes_max": (1 << 20) + 1})
    assert "value_bytes_max is 1048577 there and 1048576 here" in eu.add(us, code=EXIT_REFUSED)
    assert "value_bytes_max is 1048576 there and 1048577 here" in us.add(eu, code=EXIT_REFUSED)
    assert eu.status()["regions"] == us.status()["regions"] == []
