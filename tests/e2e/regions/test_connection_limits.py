"""Connections from other regions leave room for a node's own clients and peers."""

import pytest
from region_clusters import Region, Regions, wait_for

pytestmark = pytest.mark.long

CONNECTIONS_MAX = 16


def restart_with_few_slots(region: Region) -> None:
    """Leaves only the first node running. Linking the regions needs more slots."""
    region.kill()
    node = region.nodes[0]
    node.settings["admission.connections_max"] = CONNECTIONS_MAX
    node.start()
    node.wait()


def test_other_regions_get_a_quarter_of_the_slots(world: Regions) -> None:
    quarter = CONNECTIONS_MAX // 4
    eu, us = world.linked(eu=1, us=quarter + 1)
    us.kill()
    restart_with_few_slots(eu)
    # The second round needs the slots that the first has released.
    for _ in range(2):
        us.revive()
        eu.nodes[0].wait_for_log("other regions use a quarter")
        wait_for(lambda: eu.metric('connections{from="nodes"}') == quarter)
        eu.db.put("key", "value")
        us.kill()
        wait_for(lambda: eu.metric('connections{from="nodes"}') == 0)


def test_other_regions_do_not_take_the_slots_reserved_for_peers(world: Regions) -> None:
    eu, us = world.linked(eu=2, us=2)
    gateway, peer = eu.nodes
    us.kill()
    restart_with_few_slots(eu)
    reserved = 2
    for _ in range(CONNECTIONS_MAX - reserved):
        # A client keeps a connection only to the nodes that it has used.
        eu.connect(level="one").get("key")
    wait_for(lambda: eu.metric('connections{from="clients"}'), lambda count: count == CONNECTIONS_MAX - reserved)
    us.revive()
    wait_for(lambda: "role=Region" in gateway.log() or eu.metric('connections{from="nodes"}'))
    assert eu.metric('connections{from="nodes"}') == 0
    peer.start()
    peer.wait_for_peers(1)
