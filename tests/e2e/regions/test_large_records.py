"""Records that have merged the siblings of several regions."""

import random

import pytest
from region_clusters import Regions, wait_for_replication

pytestmark = pytest.mark.long


def test_a_record_with_the_siblings_of_removed_regions_can_still_be_copied(world: Regions) -> None:
    settings = {"cluster.replicas": 1}
    regions = eu, *others = world.linked(settings, eu=1, us=1, ap=1, sa=1)
    eu.db.put("key", "first", level="each_quorum")
    context = eu.db.get("key").context
    for region in regions:
        region.kill()
    for region in regions:
        region.revive()
        for _ in range(4):
            region.db.put("key", random.randbytes(1 << 20), context=context)
        region.kill()
    for region in regions:
        region.revive()
    wait_for_replication(eu)
    for region in others:
        eu.run(f"region remove {region.name} --yes")
        region.kill()

    eu.run("autopilot set --min-nodes 1 --join-delay 1s")
    eu.cluster.add_node().wait()
    eu.run("node leave n1 --wait")
    eu.add(af := world.start("af", 1, settings))
    assert len(af.db.get("key").values) == 16


def test_a_reply_holds_the_largest_siblings_of_three_regions(world: Regions) -> None:
    regions = world.linked({"cluster.replicas": 1, "value_bytes_max": 12 << 20}, eu=1, us=1, ap=1)
    for region in regions:
        region.kill()
    for region in regions:
        region.revive()
        region.db.put("key", random.randbytes(11 << 20))
        region.kill()
    for region in regions:
        region.revive()
    wait_for_replication(regions[0])
    assert len(regions[0].connect(attempt_timeout=30).get("key").values) == 3
