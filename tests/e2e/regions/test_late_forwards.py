"""A strong write that a secondary region forwards must not take effect long after its client gave up."""

import time

import pytest
from cluster import FakeClock
from region_clusters import Regions
from workloads import STRONG

import quorate

pytestmark = pytest.mark.long


def test_a_forwarded_write_is_not_delivered_when_a_long_partition_heals(world: Regions) -> None:
    eu, us = world.apart(round_trip_ms=10).linked(STRONG, eu=1, us=1)
    with us.network():
        us.db.bucket("strong").put("k", b"first")
        impatient = us.connect(timeout=2, attempt_timeout=2).bucket("strong")
        impatient.get("k")
        world.sites.cut("us")
        with pytest.raises(quorate.QuorateError) as failure:
            impatient.put("k", b"given up")
    assert failure.value.maybe_applied
    time.sleep(5)
    eu.db.bucket("strong").put("k", b"latest")
    world.sites.heal()
    # TCP would retransmit about 13 seconds after the first try.
    time.sleep(10)
    assert eu.db.bucket("strong").get("k").value == b"latest"


def test_a_forwarded_write_is_not_executed_when_a_short_partition_heals(world: Regions) -> None:
    eu, us = world.apart(round_trip_ms=10).linked(STRONG, eu=1, us=1)
    with us.network():
        us.db.bucket("strong").put("k", b"first")
        impatient = us.connect(timeout=1, attempt_timeout=1).bucket("strong")
        impatient.get("k")
        world.sites.cut("us")
        with pytest.raises(quorate.QuorateError):
            impatient.put("k", b"given up")
    eu.db.bucket("strong").put("k", b"latest")
    world.sites.heal()
    # TCP retransmits about 1.5 and 3 seconds after the first try.
    time.sleep(5)
    assert eu.db.bucket("strong").get("k").value == b"latest"


@pytest.mark.parametrize("offset", [-3_600, 3_600])
def test_a_region_whose_clock_is_wrong_still_forwards(world: Regions, offset: int) -> None:
    eu, us = world.linked(STRONG, eu=1, us=1)
    us.kill()
    us.nodes[0].clock = FakeClock(us.cluster.folder)
    us.nodes[0].clock.offset = offset
    us.revive()
    us.db.bucket("strong").put("k", b"forwarded")
    assert eu.db.bucket("strong").get("k").value == b"forwarded"


def test_a_forwarded_write_is_not_executed_when_a_frozen_gateway_resumes(world: Regions) -> None:
    eu, us = world.linked(STRONG, eu=3, us=1)
    given_up = 0
    # The secondary has a connection to one of these.
    for node in eu.nodes:
        impatient = us.connect(timeout=2, attempt_timeout=2).bucket("strong")
        us.db.bucket("strong").put(node.name, b"first")
        with node.frozen():
            try:
                impatient.put(node.name, b"given up")
            except quorate.QuorateError:
                given_up += 1
            time.sleep(2)
            eu.db.bucket("strong").put(node.name, b"latest")
        time.sleep(2)
        assert eu.db.bucket("strong").get(node.name).value == b"latest"
    assert given_up
