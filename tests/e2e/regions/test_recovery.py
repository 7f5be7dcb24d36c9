"""Half-failed rings and regions: `status` names a way out, and it works."""

import json
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from cluster import WAIT_SECONDS, Node, binary
from region_clusters import (
    EXIT_INCOMPLETE,
    EXIT_REFUSED,
    EXIT_UNAVAILABLE,
    Region,
    Regions,
    wait_for,
    wait_for_replication,
)
from workloads import STRONG, fill, missing

pytestmark = pytest.mark.long

EXIT_NOT_FOUND = 3
RECOVER = "--allow-data-loss --without-acceptors"


def wait_for_status(ring: Region, text: str) -> str:
    return wait_for(lambda: ring.run("status", code=None), lambda status: text in status)


def commit(ring: Region, options: str = "", code: int | None = 0) -> str:
    plan = json.loads(ring.run("ring plan --output json"))["plan"]
    return ring.run(f"ring commit --epoch {plan['epoch']} --plan {plan['hash']} --wait {options}", code=code)


def start_without_volume(ring: Region, node: Node) -> None:
    """The next `start` has the volume again."""
    del node.settings["cluster.members"]
    node.settings["join.through"] = [ring.nodes[0].address]
    node.start("--data", f"{node.data}.empty")
    wait_for_status(ring, f"{node.name}.2 replaces {node.name}")


def fencing_token(region: Region) -> int:
    with region.db.bucket("strong").lock("lock", ttl=600) as lock:
        lock.renew()
        return lock.token


def test_an_abandoned_join_blocks_no_bucket_and_ends_when_the_volume_is_back(world: Regions) -> None:
    ring = world.start("eu", 3)
    ring.run("bucket create carts --level all")
    start_without_volume(ring, ring.nodes[2])
    ring.nodes[2].kill()
    assert "ring stage undo" in wait_for_status(ring, "restart it with the volume")
    ring.run("bucket set carts --level quorum --yes")
    ring.run("ring stage bucket carts --level one")
    ring.run("bucket drop carts --yes")
    assert "carts" not in ring.run("bucket list")
    ring.revive()
    wait_for(lambda: "staged:" not in wait_for_status(ring, "OK:"))


def test_a_node_that_was_replaced_without_its_volume_joins_again(world: Regions) -> None:
    ring = world.start("eu", 3)
    start_without_volume(ring, ring.nodes[2])
    commit(ring)
    values = fill(ring, 20)
    ring.nodes[2].start()
    wait_for_status(ring, "quorate node join n3")
    ring.run("node join n3")
    wait_for_status(ring, "n3.3 replaces n3.2")
    commit(ring)
    wait_for_status(ring, "OK:")
    assert missing(ring, values) == 0


@pytest.mark.parametrize(("nodes", "lost"), [(3, 2), (5, 3)])
def test_a_ring_recovers_from_the_loss_of_most_acceptors(world: Regions, nodes: int, lost: int) -> None:
    ring = world.start("eu", nodes, STRONG | {"cluster.replicas": nodes})
    values, token = fill(ring, 50, level="all"), fencing_token(ring)
    ring.run("repair run --exchange --wait")
    for node in ring.nodes[:lost]:
        node.kill()
    wait_for_status(ring, "--without-acceptors")
    for node in ring.nodes[1:lost]:
        ring.run(f"ring stage force-remove {node.name}")
    assert "n1 does not respond" in commit(ring, RECOVER, EXIT_REFUSED)
    ring.run("ring stage force-remove n1")
    assert "is decided" not in commit(ring, "--allow-data-loss", None)
    assert "epoch 2 is decided" in commit(ring, RECOVER)

    new = ring.cluster.add_node("--join", ring.nodes[-1].address)
    wait_for_status(ring, f"staged: {new.name}")
    commit(ring)
    wait_for_status(ring, "OK:")
    assert missing(ring, values) == 0
    assert fencing_token(ring) > token


def test_a_refused_reap_locks_out_no_node(world: Regions) -> None:
    ring = world.start("eu", 3)
    start_without_volume(ring, ring.nodes[2])
    commit(ring)
    ring.run("reap absent --yes", code=EXIT_NOT_FOUND)
    ring.nodes[1].kill()
    assert "no replaced node was locked out" in ring.run("reap --yes", code=EXIT_UNAVAILABLE)
    ring.revive()
    wait_for_status(ring, "OK:")
    assert json.loads(ring.run("status --summary --output json"))["replaced"] == ["n3"]


def test_with_custodians_reap_goes_on_without_locking_out_while_a_node_is_down(world: Regions) -> None:
    ring = world.start("eu", 7)
    ring.run("settings set ring.fallbacks 1 --force")
    ring.run("reap --yes")
    start_without_volume(ring, ring.nodes[6])
    commit(ring)
    ring.db.delete_many(list(fill(ring, 500, level="all")), level="all")
    ring.nodes[5].kill()
    assert "n7 was replaced, and blocks" in ring.run("reap --yes", code=EXIT_INCOMPLETE)
    assert ring.metric("reap_removed_keys_total")
    assert json.loads(ring.run("status --summary --output json", code=None))["replaced"] == ["n7"]


def test_a_replaced_node_of_a_secondary_blocks_only_what_could_lose_its_writes(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=3)
    start_without_volume(us, us.nodes[2])
    commit(us)
    status = wait_for(lambda: eu.run("region status", code=None), lambda status: status.startswith("OK"))
    assert "--only-lock-out in us" in status
    eu.run("bucket create names --conflict-rule strong")
    assert "nothing was done" in us.run("reap --yes", code=EXIT_REFUSED)
    assert "--only-lock-out" in eu.run("region remove us --yes", code=EXIT_UNAVAILABLE)
    assert "1 node(s) locked out" in us.run("reap --yes --only-lock-out")
    eu.run("region remove us --yes")


def test_region_status_fails_as_soon_as_a_partition_has_no_majority(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=5)
    us.nodes[4].kill()
    wait_for_replication(eu)
    assert eu.run("region status").startswith("AT RISK")
    us.nodes[3].kill()
    assert eu.run("region status", code=EXIT_UNAVAILABLE).startswith("AT RISK")
    us.revive()
    wait_for(lambda: eu.run("region status", code=None).startswith("OK"))


def test_a_ring_cannot_be_added_while_it_adds_another(world: Regions) -> None:
    eu, us = world.start("eu"), world.start("us")
    with ThreadPoolExecutor() as pool, socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(WAIT_SECONDS)
        pool.submit(us.run, f"region add eu 127.0.0.1:{silent.getsockname()[1]} --this-region us", code=None)
        with silent.accept()[0]:
            assert "adding a region itself" in eu.add(us, code=EXIT_REFUSED)
    eu.add(us)


def test_a_new_primary_and_its_restored_copy_outrank_a_removed_one(world: Regions, tmp_path: Path) -> None:
    eu, us = world.linked(STRONG, eu=1, us=1)
    us.run("backup create", tmp_path)
    eu.kill()
    us.run("region remove eu --allow-data-loss --yes")
    token = fencing_token(us)
    us.run("backup create", tmp_path)
    us.kill()
    eu.revive()
    assert fencing_token(eu) < token
    before, after = sorted(tmp_path.glob("manifests/*Z"))
    for name, manifest in (("before", before), ("after", after)):
        restored = world.start(name)
        restored.run(f"backup restore --backup {manifest.name}", tmp_path)
        assert fencing_token(restored) > token


def test_the_unreplicated_writes_of_a_removed_region_are_dumped(world: Regions, tmp_path: Path) -> None:
    eu, us = world.linked(STRONG, eu=1, us=1)
    fill(eu, 300)
    fill(eu, 3, bucket="strong")
    eu.db.put_many(dict.fromkeys(["overwritten", "deleted", "both", "gone"], "old"))
    eu.db.counter("sold").add(1)
    eu.run("bucket create lww --conflict-rule lww")
    wait_for(lambda: "lww" in us.run("bucket list"))
    wait_for_replication(eu)
    us.kill()
    eu.db.put("both", "eu")
    eu.db.bucket("lww").put_many({"late": "eu", "outdated": "eu"})
    eu.db.delete("gone")
    eu.db.bucket("strong").put("name", "eu")
    eu.db.group("cart").put("item", "eu")
    eu.db.counter("sold").add(10)
    eu.kill()
    us.revive()
    us.run("region remove eu --allow-data-loss --yes")
    us.db.put_many({"overwritten": "us", "both": "us"})
    us.db.delete("deleted")
    us.db.counter("sold").add(100)
    us.db.bucket("lww").put("outdated", "us")

    dump = tmp_path / "lost.jsonl"
    options = ["--data", str(eu.nodes[0].data), "--to", str(dump), "--endpoints", us.cluster.endpoints]
    listed = subprocess.check_output([binary(), "kv", "dump", "--unreplicated", *options], stderr=subprocess.STDOUT)
    assert listed.splitlines()[:-1] == [b'deleted: {"bucket":"default","key":"gone"}']
    keys = sorted(json.loads(line)["key"] for line in dump.read_text().splitlines())
    assert keys == ["both", "item", "late", "name", "sold"]
    assert "strong bucket has no siblings" in us.run("kv load --as-sibling", dump, code=EXIT_INCOMPLETE)
    assert sorted(us.db.get("both").values) == [b"eu", b"us"]
    assert us.db.counter("sold").get() == 111
