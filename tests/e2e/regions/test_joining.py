"""A new region must neither change nor expose the cluster that it joins."""

from contextlib import suppress

import pytest
from region_clusters import EXIT_REFUSED, EXIT_UNAVAILABLE, Regions, wait_for
from workloads import STRONG, Load

import quorate

pytestmark = pytest.mark.long


def test_a_ring_whose_users_were_removed_does_not_remove_those_of_the_cluster(world: Regions) -> None:
    eu, us = world.start("eu"), world.start("us")
    for region in (eu, us):
        region.credentials["token"] = region.run("auth add root --operator").strip()
    us.run("auth disable --yes")
    assert "users" in eu.add(us, code=EXIT_REFUSED)
    with pytest.raises(quorate.UnauthenticatedError):
        eu.connect(token=None).get("key")


@pytest.mark.parametrize("command", ["settings set reap.after 2s --force", "bucket limit carts --operations 1"])
def test_a_ring_with_its_own_settings_or_limits_is_refused(world: Regions, command: str) -> None:
    eu, us = world.start("eu"), world.start("us")
    us.run(command)
    assert "empty directories" in eu.add(us, code=EXIT_REFUSED)


def test_a_joining_region_without_users_shows_no_values_and_takes_no_changes(world: Regions) -> None:
    # The strong bucket holds up the join.
    eu, us = world.start("eu"), world.start("us", 1, STRONG)
    eu.db.put("key", "private")
    eu.add(us, "--no-wait")
    wait_for(lambda: us.metric("store_records"))
    assert "private" not in us.run("kv inspect key", code=None)
    assert "joining" in us.run("settings set reap.after 7h", code=EXIT_UNAVAILABLE)
    assert "joining" in us.run("region remove us --yes", code=EXIT_REFUSED)
    eu.run("bucket set strong --conflict-rule strong --yes")
    eu.add(us)
    assert "private" in us.run("kv inspect key")


def test_a_write_to_the_new_ring_after_its_check_does_not_reach_the_cluster(world: Regions) -> None:
    world.apart(600)
    eu, us = world.start("eu", 1, STRONG), world.start("us", 1, STRONG)
    established, new = eu.db.bucket("strong"), us.db.bucket("strong")
    established.put("owner", "eu")

    def write_after_the_check() -> None:
        if "us is joining" in eu.nodes[0].log() and "us is joining" not in us.nodes[0].log():
            with suppress(quorate.QuorateError):
                new.put("owner", "us", timeout=0.2)

    with Load(write_after_the_check):
        eu.add(us, "--no-wait")
    change = wait_for(lambda: eu.status()["change"], lambda change: not change or "data" in str(change["waiting_for"]))
    if not change:
        # The removal makes eu copy all that us has.
        eu.run("region remove us --yes")
    assert established.get_value("owner") == b"eu"


def test_repeating_the_command_corrects_the_endpoints_of_the_first_region(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=1)
    endpoint = f"localhost:{eu.nodes[0].port}"
    eu.add(us, f"--this-endpoints {endpoint}")
    assert us.status()["regions"][0]["endpoints"] == [endpoint]
