"""Changes while a region is down or crashes."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from region_clusters import EXIT_UNAVAILABLE, Regions, wait_for, wait_for_replication
from workloads import fill, missing

pytestmark = pytest.mark.long


def test_a_removal_does_not_begin_while_another_region_is_down(world: Regions) -> None:
    eu, us, ap = world.linked(eu=1, us=1, ap=1)
    ap.kill()
    assert "region ap" in eu.run("region remove us --yes --no-wait", code=EXIT_UNAVAILABLE)
    assert missing(us, fill(us, 1)) == 0


def test_a_join_and_a_removal_survive_a_crash_of_both_regions_in_each_phase(world: Regions) -> None:
    world.apart(400)
    eu, us = world.start("eu"), world.start("us")

    def crash() -> None:
        for region in (eu, us):
            region.kill()
        for region in (eu, us):
            region.revive()

    values = fill(eu, 200)
    eu.add(us, "--no-wait")
    crash()
    wait_for(us.status, lambda report: report["this_region"] and not report["change"])
    assert missing(us, values) == 0

    eu.kill()
    values |= fill(us, 200)
    crash()
    eu.run("region remove us --yes --no-wait")
    for phase in ("draining", "leaving"):
        wait_for(lambda phase=phase: f"us is {phase}" in eu.nodes[0].log())
        crash()
    wait_for(lambda: len(eu.status()["regions"]) == 1)
    assert missing(eu, values) == 0


def test_a_secondary_completes_making_a_bucket_strong(world: Regions) -> None:
    eu, us = world.apart(600).linked(eu=1, us=1)
    command = "bucket set names --conflict-rule strong --yes"
    with ThreadPoolExecutor(1) as pool:
        pool.submit(eu.run, command, code=None)
        # The primary follows at least a round trip later.
        wait_for(lambda: "strong" in us.run("bucket list"))
        eu.kill()
    eu.revive()
    wait_for_replication(us)
    us.run(command)
    assert [region.db.bucket("names").increment("tickets") for region in (eu, us)] == [1, 2]


def test_a_bucket_becomes_strong_nowhere_while_a_node_of_a_secondary_is_down(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=3)
    us.nodes[2].kill()
    assert "n3" in eu.run("bucket set names --conflict-rule strong --yes", code=EXIT_UNAVAILABLE)
    assert not any("strong" in region.run("bucket list") for region in (eu, us))
