"""Administration while a minority of the nodes is down, and what those nodes serve when they return."""

from pathlib import Path

import pytest
from region_clusters import Regions, wait_for

pytestmark = pytest.mark.long


def test_buckets_backups_regions_and_users_are_managed_without_a_node(world: Regions, tmp_path: Path) -> None:
    eu, us = world.start("eu", 3), world.start("us", 3)
    keys = [str(number) for number in range(30)]
    for name in ("dropped", "restored"):
        eu.db.ensure_bucket(name, conflict_rule="lww").put_many(dict.fromkeys(keys, "old"), level="all")
    eu.db.ensure_bucket("strong", conflict_rule="strong")
    eu.nodes[0].kill()
    assert eu.db.ensure_bucket("strong", conflict_rule="strong").increment("tickets") == 1
    eu.run("backup create", tmp_path)
    eu.run("backup restore --bucket strong --as-bucket copy", tmp_path)
    assert eu.db.bucket("copy").increment("tickets") == 2
    eu.add(us)
    us.nodes[0].kill()
    for name in ("dropped", "restored"):
        us.run(f"bucket drop {name} --yes")
    us.run("backup restore --only-missing --bucket restored", tmp_path)
    eu.run("bucket set restored --feed 1h")
    for _ in range(2):
        eu.run("bucket drop copy --yes")
    eu.run("region promote us")
    assert eu.db.bucket("strong").increment("tickets") == 2
    token = eu.run("auth add root --operator").strip()

    for tickets, region in enumerate((eu, us), 3):
        region.credentials["token"] = token
        region.revive()
        wait_for(lambda region=region: region.run("status", code=None).count(" 2 up") == 3)
        region.nodes[1].kill()
        db = region.connect(level="each_quorum")
        assert db.bucket("strong").increment("tickets") == tickets
        assert not any(db.bucket("dropped").get_many(keys))
        assert all(db.bucket("restored").get_many(keys))
        assert "lww" in region.run("bucket describe restored")


def test_a_large_secondary_shrinks_while_a_node_is_down(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=20)
    us.nodes[10].kill()
    us.run("ring transfers --watch")
    us.run("autopilot set --min-nodes 3")
    us.run("node leave n20")
    wait_for(lambda: "autopilot" in us.run("ring history"))
    us.revive()
    us.run("node leave n20 --wait")
    eu.run("bucket set names --conflict-rule strong --yes")
    assert us.db.bucket("names").increment("tickets") == 1
