"""Adding and removing regions, and changing the rings inside them."""

import json
import shutil

import pytest
from region_clusters import EXIT_REFUSED, EXIT_UNAVAILABLE, Regions, wait_for, wait_for_replication
from workloads import STRONG, Load, Shop, check_shops, fill, missing

import quorate

pytestmark = pytest.mark.long


def test_a_region_is_added_and_another_removed_with_no_failed_operation(world: Regions) -> None:
    eu, us = world.apart().linked(STRONG, eu=3, us=3)
    ap = world.start("ap", 3)
    values = fill(eu, 1000) | fill(us, 1000)
    moving = us.connect(f"failover={eu.cluster.endpoints}&failover_quorum=true")
    # After its move, a client may not see its last writes, so it could not delete them.
    shops = [Shop(eu.db), Shop(eu.connect(level="each_quorum")), Shop(moving, deletes=False)]
    tickets = []
    with Load(*shops, lambda: tickets.append(moving.bucket("strong").increment("tickets"))) as load:
        load.advance()
        eu.add(ap)
        assert missing(ap, values) == 0
        shops.append(Shop(ap.db))
        with Load(shops[-1]) as new:
            new.advance()
            ap.run("region remove us --yes")
            us.kill()
            load.advance()
    check_shops(shops, eu, ap)
    assert tickets == list(range(1, len(tickets) + 1))


@pytest.mark.parametrize(
    ("settings", "problem"),
    [
        ({"cluster.secret": "another secret, long enough"}, "secret"),
        ({"cluster.name": "other"}, "name"),
    ],
)
def test_a_ring_that_does_not_fit_is_refused_and_unharmed(
    world: Regions, settings: dict[str, str], problem: str
) -> None:
    eu, us = world.start("eu"), world.start("us", 1, settings)
    assert problem in eu.add(us, code=EXIT_REFUSED)
    for region in (eu, us):
        assert region.status()["regions"] == []
        assert missing(region, fill(region, 1)) == 0


def test_status_explains_a_join_that_waits_for_a_strong_bucket(world: Regions) -> None:
    eu, us = world.start("eu"), world.start("us", 1, STRONG)
    eu.add(us, "--no-wait")
    remedy = "bucket set strong --conflict-rule strong"
    wait_for(lambda: eu.status()["change"]["waiting_for"], lambda reason: remedy in str(reason))
    with pytest.raises(quorate.UnavailableError):
        us.db.get("key", timeout=2)
    eu.run(f"{remedy} --yes")
    wait_for(lambda: us.status()["change"] is None)
    assert us.db.bucket("strong").increment("tickets") == 1


@pytest.mark.parametrize("records", [0, 20])
def test_a_ring_that_only_knows_a_cancelled_join_takes_the_next_one_if_it_is_empty(
    world: Regions, records: int
) -> None:
    # The strong bucket holds up each join. Restoring the directory has the effect of a delayed message of the first.
    eu, us = world.start("eu"), world.start("us", 1, STRONG)
    fill(eu, records)
    eu.add(us, "--no-wait")
    wait_for(lambda: us.status()["change"] and us.metric("store_records") == records)
    us.kill()
    data = us.nodes[0].data
    first_join = data.rename(data.with_name("first-join"))
    eu.run("region remove us --yes")
    us.revive()
    eu.add(us, "--no-wait")
    us.kill()
    shutil.rmtree(data)
    first_join.rename(data)
    us.revive()
    eu.run("bucket set strong --conflict-rule strong --yes", code=EXIT_UNAVAILABLE if records else 0)
    if records:
        assert "different region" in eu.status()["change"]["waiting_for"]
    else:
        wait_for(lambda: us.status()["change"] is None)
        assert missing(us, fill(eu, 1, level="each_quorum")) == 0


def test_a_ring_with_another_ca_or_without_tls_is_refused(world: Regions) -> None:
    eu = world.start_with_tls("eu")
    assert "certificate" in eu.add(world.start_with_tls("us"), code=EXIT_UNAVAILABLE)
    assert "TLS" in eu.add(world.start("ap"), code=EXIT_UNAVAILABLE)
    assert eu.status()["regions"] == []


@pytest.mark.parametrize("is_primary", [False, True])
def test_a_wiped_region_must_be_removed_before_it_joins_again(world: Regions, *, is_primary: bool) -> None:
    eu, us = world.linked(eu=1, us=1)
    wiped, kept = (eu, us) if is_primary else (us, eu)
    values = fill(wiped, 50, level="each_quorum")
    wiped.db.counter("sold").add(1, level="each_quorum")
    wiped.kill()
    shutil.rmtree(wiped.nodes[0].data)
    wiped.revive()
    kept.run("region status", code=EXIT_UNAVAILABLE)
    assert "lost its data" in kept.add(wiped, code=EXIT_REFUSED)
    kept.run(f"region remove {wiped.name} --allow-data-loss --yes")
    kept.add(wiped)
    assert missing(wiped, values) == 0
    wiped.db.counter("sold").add(1, level="each_quorum")
    assert kept.db.counter("sold").get() == 2


def test_a_removed_region_stays_out_and_the_last_one_reaps_alone(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=1)
    us.db.put("key", "v")
    eu.run("region remove us --yes")
    assert eu.db.get_value("key") == b"v"
    eu.db.delete("key", level="each_quorum")
    eu.run("reap --yes")
    us.kill()
    us.revive()
    assert "empty" in eu.add(us, code=EXIT_REFUSED)
    wait_for(lambda: eu.metric("store_records") == 0)


def test_rings_may_differ_in_replicas_and_partitions(world: Regions) -> None:
    eu, us = world.start("eu", 3, STRONG), world.start("us", 4, {"cluster.replicas": 1})
    values, strong = fill(eu, 2000), fill(eu, 50, bucket="strong")
    eu.add(us)
    assert eu.db.ring.partitions != us.db.ring.partitions
    assert missing(us, values) == 0
    eu.kill()
    later = fill(us, 500)
    us.db.delete_many(list(values))
    us.kill()
    eu.revive()
    us.revive()
    wait_for_replication(eu)
    assert (missing(eu, later), missing(eu, values)) == (0, 2000)
    eu.run("region promote us")
    assert missing(eu, strong, "strong") == 0
    us.run("reap --yes")
    wait_for(lambda: (eu.metric("store_records"), us.metric("store_records")), (3 * 550, 550).__eq__)


def test_a_bucket_may_not_need_more_replicas_than_a_region_has(world: Regions) -> None:
    eu, us = world.start("eu"), world.start("us", 1, {"cluster.replicas": 1})
    eu.run("bucket create careful -w 3")
    assert "careful" in eu.add(us, "--no-wait", code=EXIT_REFUSED)
    eu.run("bucket set careful -w 0")
    eu.add(us)
    eu.run("bucket set careful -w 3", code=EXIT_REFUSED)


def test_the_autopilot_replaces_every_node_of_both_regions_under_load(world: Regions) -> None:
    eu, us = world.linked(STRONG | {"cluster.replicas": 1}, eu=1, us=1)
    shops = [Shop(eu.db), Shop(us.db)]
    with Load(*shops) as load:
        for region in (eu, us):
            assert json.loads(region.run("autopilot status --output json"))["state"] == "off"
            region.run("autopilot set --min-nodes 1 --join-delay 1s")
            region.cluster.add_node().wait()
            region.run("node leave n1 --wait")
            region.nodes[0].stop()
            load.advance()
        eu.run("region promote us")
    check_shops(shops, eu, us)
    assert [region.db.bucket("strong").increment("tickets") for region in (eu, us)] == [1, 2]
