"""A dead strong key is reaped only after a majority of its present owners has voted for it."""

import json

import pytest
from cluster import Node
from region_clusters import Region, Regions, wait_for


def replace(ring: Region, node: Node) -> None:
    """The node gets its records back, but not its votes."""
    ring.cluster.replace_disk(node)
    node.start()
    node.wait_for_log("staged to")
    plan = wait_for(lambda: json.loads(ring.run("ring plan --output json", code=None)).get("plan"))
    ring.run(f"ring commit --epoch {plan['epoch']} --plan {plan['hash']} --wait")


@pytest.mark.long
def test_reaping_causes_an_event_only_for_deletes_without_a_majority_of_votes() -> None:
    with Regions() as world:
        ring = world.start("eu", 3, {"buckets.strong.conflict_rule": "strong"})
        wait_for(lambda: ring.metric("cluster_version") >= 5 * len(ring.nodes))
        bucket = ring.db.bucket("strong")
        for key, node in ((b"one vote", ring.nodes[1]), (b"two votes", ring.nodes[2])):
            node.kill()
            bucket.put(key, "old")
            bucket.delete(key)
            replace(ring, node)
        wait_for(lambda: ring.metric("store_records") == 6)

        events: dict[bytes, list[bytes | None]] = {b"one vote": [], b"two votes": []}
        with ring.connect().bucket("strong").watch() as watch:
            ring.run("reap --yes")
            wait_for(lambda: ring.metric("store_records") == 0)
            # Events are ordered only per key, so each needs its own last write.
            for key in events:
                bucket.put(key, "new")
            while not all(b"new" in values for values in events.values()):
                change = next(watch)
                events[change.key].append(change.value)
        assert {key: values[0] for key, values in events.items()} == {b"one vote": None, b"two votes": b"new"}
