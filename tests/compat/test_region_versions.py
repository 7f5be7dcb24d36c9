"""Linked regions reach a cluster version together, and rings of different versions are not linked."""

from collections.abc import Iterator

import pytest
from region_clusters import Region, Regions, wait_for, wait_for_replication
from upgrades import EXIT_MAYBE_APPLIED, EXIT_REFUSED, EXIT_UNAVAILABLE, Operator, format_of


@pytest.fixture
def world() -> Iterator[Regions]:
    with Regions() as regions:
        yield regions


def test_no_region_raises_its_version_until_all_are_prepared(world: Regions) -> None:
    eu, us = world.linked({"cluster.version": 4}, eu=1, us=3)
    nodes = [*eu.nodes, *us.nodes]
    us.nodes[2].kill()
    message = eu.run("upgrade finalize", code=EXIT_UNAVAILABLE)
    assert "region us" in message and "n3 does not answer" in message
    assert [format_of(node) for node in nodes] == [7] * 4
    us.revive()
    Operator(us.cluster).wait_until_connected()

    # The node can't write its new format to this path.
    obstacle = us.nodes[2].data / "data/FORMAT.new"
    obstacle.mkdir()
    eu.run("upgrade finalize", code=EXIT_MAYBE_APPLIED)
    assert [format_of(node) for node in nodes] == [8, 8, 8, 7]
    eu.kill()
    eu.revive()
    assert [Operator(region.cluster).state() for region in (eu, us)] == [("finalizing", 4)] * 2
    replicate(eu, us, "interrupted")

    obstacle.rmdir()
    us.run("upgrade finalize")
    assert [Operator(region.cluster).state() for region in (eu, us)] == [("complete", 5)] * 2
    replicate(eu, us, "from eu")
    replicate(us, eu, "from us")


def test_rings_are_linked_only_at_the_same_version(world: Regions) -> None:
    eu, us = world.start("eu", settings={"cluster.version": 4}), world.start("us")
    assert "its cluster version is 5, but this region has 4" in eu.add(us, code=EXIT_REFUSED)
    assert "its cluster version is 4, but this region has 5" in us.add(eu, code=EXIT_REFUSED)
    assert format_of(eu.nodes[0]) == 7
    eu.run("upgrade finalize")
    eu.add(us)
    replicate(eu, us, "linked")


def replicate(source: Region, target: Region, key: str) -> None:
    wait_for_replication(source)
    source.db.put(key, "value")
    wait_for(lambda: target.db.exists(key))
