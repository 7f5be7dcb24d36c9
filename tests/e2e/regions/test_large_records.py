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
