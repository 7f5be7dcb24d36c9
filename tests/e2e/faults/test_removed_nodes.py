"""A removed node stays out, even when no member remembers it."""

import json

import pytest
from region_clusters import Region, Regions, wait_for

# Nodes keep 32 layouts.
LAYOUTS = 37


def commit(ring: Region, options: str = "--wait") -> None:
    plan = wait_for(lambda: json.loads(ring.run("ring plan --output json", code=None)).get("plan"))
    ring.run(f"ring commit --epoch {plan['epoch']} --plan {plan['hash']} {options}")


@pytest.mark.long
def test_a_removed_node_that_is_added_while_it_is_down_is_rejected_when_it_starts() -> None:
    with Regions() as world:
        ring = world.start("eu", 4)
        *members, removed = ring.nodes
        ring.db.bucket("b").put_many({str(key): b"deleted" for key in range(100)}, level="all")
        identity = json.loads(ring.run("ring show --output json"))["nodes"][3]["id"]
        removed.kill()
        ring.run("ring stage force-remove n4")
        commit(ring)
        for number in range(LAYOUTS):
            ring.run(f"ring stage bucket b{number} --level quorum")
            commit(ring)
        for node in members:
            ring.cluster.replace_disk(node)
            node.start()
            node.wait_for_log("staged to")
            commit(ring)
        ring.run(f"ring stage join n4 --id {identity} --address {removed.address}")
        commit(ring, "")
        removed.start()
        assert "was removed from the ring" in removed.wait_for_exit()
