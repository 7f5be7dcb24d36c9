"""An upgraded ring reorders its owners by itself, which neither moves data nor hides the operator's last change."""

import json

from region_clusters import Regions, wait_for


def test_a_finalized_ring_shares_first_owners_and_can_still_undo_its_last_change():
    with Regions() as world:
        ring = world.start("eu", 3, {"cluster.version": 4})
        bucket, keys = ring.db.bucket("carts"), [f"key{number}" for number in range(100)]

        def first_owners():
            bucket.put_many(dict.fromkeys(keys, "value"))
            return {bucket.explain(key).owners[0].name for key in keys}

        ring.run("ring stage reweight n1 101")
        plan = json.loads(ring.run("ring plan --output json"))["plan"]
        ring.run(f"ring commit --epoch {plan['epoch']} --plan {plan['hash']} --wait")
        assert len(first_owners()) == 3
        ring.run("upgrade finalize")
        wait_for(first_owners, lambda names: len(names) == 1)
        assert "share a first owner" in ring.run("ring history")
        assert all(len(found.values) == 1 for found in bucket.get_many(keys, level="all"))
        assert "100" in ring.run("ring abort --epoch 2")
