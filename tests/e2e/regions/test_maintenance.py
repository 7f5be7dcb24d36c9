"""Reaping, stripping and backups with regions."""

import os
from pathlib import Path

import pytest
from region_clusters import EXIT_INCOMPLETE, EXIT_REFUSED, EXIT_UNAVAILABLE, Regions, wait_for, wait_for_replication
from workloads import STRONG, fill, missing

import quorate

pytestmark = pytest.mark.long


def test_reaping_waits_for_every_node_of_every_region(world: Regions) -> None:
    eu, us = world.linked(STRONG, eu=1, us=3)
    values = fill(us, 50, level="each_quorum")
    us.db.bucket("strong").put("key", "v")
    us.kill()
    eu.db.delete_many(list(values))
    eu.db.bucket("strong").delete("key")
    eu.run("settings set reap.after 2s --force")
    for node in us.nodes:
        wait_for(lambda: eu.metric("reap_waiting"))
        assert "region us" in eu.run("reap --yes --timeout 2s", code=EXIT_INCOMPLETE)
        assert eu.metric("store_records") == 51
        node.start()
        node.wait_for_log("serving http")
    wait_for(lambda: eu.metric("store_records") == us.metric("store_records") == 0)
    assert "primary" in us.run("reap --yes", code=EXIT_REFUSED)


def test_the_primary_names_the_region_with_an_absent_node_and_not_its_own_nodes(world: Regions) -> None:
    eu, us = world.linked(eu=5, us=3)
    eu.run("settings set ring.fallbacks 1 --force")
    values = fill(eu, 50, level="each_quorum")
    us.nodes[2].kill()
    eu.db.delete_many(list(values))
    eu.run("settings set reap.after 2s --force")
    wait_for(lambda: "reaping is waiting for region us" in eu.run("status", code=None))
    assert "waiting for n" not in eu.run("status", code=None) + eu.run("reap --yes", code=EXIT_INCOMPLETE)
    waiting = [line for line in eu.nodes[0].fetch("/metrics").splitlines() if line.startswith("quorate_reap_waiting")]
    assert [line for line in waiting if not line.endswith(" 0.0")] == ['quorate_reap_waiting{node="region us"} 1.0']


def test_with_custodians_an_absent_node_of_a_region_blocks_only_its_partitions(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=7)
    us.run("settings set ring.fallbacks 1 --force")
    eu.run("settings set reap.after 2s --force")
    # Writes at `each_quorum` succeed while audits raise the import fence, and those audits clear every node.
    for _ in range(2):
        for key in range(50):
            eu.db.put(str(key), "v", ttl=1, level="each_quorum")
        wait_for(lambda: eu.metric("store_records") == us.metric("store_records") == 0)
    values = fill(eu, 200, level="each_quorum")
    us.nodes[0].kill()
    eu.db.delete_many(list(values))
    wait_for(lambda: eu.metric("store_records"), lambda count: count < 170)
    assert eu.metric("store_records") > 50
    us.revive()
    wait_for(lambda: eu.metric("store_records") == us.metric("store_records") == 0)


def test_linking_a_ring_with_custodians_starts_an_audit_that_clears_its_nodes_again(world: Regions) -> None:
    eu, us = world.start("eu", 6), world.start("us")
    eu.run("settings set ring.fallbacks 1 --force")
    # The next periodic audit is ten minutes away.
    audits = wait_for(lambda: eu.metric("reap_audits_total"), lambda count: count >= len(eu.nodes))
    eu.add(us)
    wait_for(lambda: eu.metric("reap_audits_total") >= audits + len(eu.nodes))
    eu.db.delete_many(list(fill(eu, 200, level="all")), level="all")
    wait_for_replication(eu)
    eu.nodes[-1].kill()
    eu.run("reap --yes", code=EXIT_INCOMPLETE)
    assert eu.metric("reap_removed_keys_total") > 0


def test_a_strong_key_is_reaped_after_a_rebuild_in_a_secondary(world: Regions) -> None:
    eu, us = world.linked(STRONG, eu=1, us=2)
    value, node = os.urandom(1_000), us.nodes[0]
    eu.db.bucket("strong").put("key", value, ttl=1, level="each_quorum")
    node.stop()
    for path in node.data.rglob("data.mdb"):
        path.write_bytes(path.read_bytes().replace(value, value[::-1]))
    node.start()
    node.wait_for_peers(1)
    us.run("repair run --scrub --wait", code=None)
    wait_for(lambda: 'quorate_repaired_records_total{task="rebuild"} 1' in node.fetch("/metrics"))
    eu.run("settings set reap.after 2s --force")
    wait_for(lambda: eu.metric("store_records") == us.metric("store_records") == 0)


def test_reaping_follows_the_primary(world: Regions) -> None:
    regions = eu, us, ap = world.apart().linked(STRONG, eu=1, us=1, ap=1)
    eu.run("settings set reap.after 2s --force")
    tokens = []
    for successor in (us, ap):
        eu.run(f"region promote {successor.name}")
        fill(eu, 20, ttl=1, level="each_quorum")
        with eu.db.bucket("strong").lock("lock", ttl=600) as lock:
            tokens.append(lock.token)
        wait_for(lambda: not any(region.metric("store_records") for region in regions))
    assert tokens[0] < tokens[1]


@pytest.mark.parametrize("touches_in_primary", [False, True])
def test_a_value_that_an_absent_region_has_touched_survives(world: Regions, *, touches_in_primary: bool) -> None:
    eu, us = world.apart().linked(eu=1, us=1)
    eu.run("settings set reap.after 1s --force")
    wait_for(lambda: "1s" in us.run("settings"))
    toucher, other = (eu, us) if touches_in_primary else (us, eu)
    [key] = values = fill(toucher, 1, 1000, ttl=10, level="each_quorum")
    with us.cut_off():
        assert toucher.db.touch(key, 3600)
        wait_for(lambda: not other.db.exists(key))
        wait_for(lambda: other.metric("reap_stripped_records_total"))
    wait_for_replication(eu)
    assert missing(eu, values) == missing(us, values) == 0


def test_a_full_bucket_recovers_while_another_region_is_down(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=1)
    eu.run("bucket limit cache --stored 1MB")
    us.kill()

    def put() -> str:
        try:
            eu.db.bucket("cache").put(os.urandom(8).hex(), os.urandom(300_000), ttl=2)
        except quorate.QuorateError as error:
            return error.code
        return "stored"

    wait_for(put, lambda result: result == "storage_full")
    wait_for(put, lambda result: result == "stored")


def test_all_regions_strip_while_one_node_is_down(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=3)
    us.nodes[2].kill()
    eu.run("settings set reap.after 1s --force")
    fill(eu, 20, 1000, ttl=1, level="each_quorum")
    wait_for(lambda: all(region.metric("reap_stripped_records_total") for region in (eu, us)))
    assert eu.metric("store_records") == 20


def test_a_backup_of_a_secondary_restores_an_independent_cluster(world: Regions, tmp_path: Path) -> None:
    eu, us = world.linked(STRONG, eu=1, us=1)
    # Raises the ballots above those of a new ring.
    eu.run("region promote us")
    values, strong = fill(us, 100, bucket="carts"), fill(us, 10, bucket="strong")
    wait_for_replication(eu)
    eu.run("backup create", tmp_path)

    restored = world.start("ap")
    restored.run("backup restore", tmp_path)
    assert restored.status()["regions"] == []
    assert restored.dump() == us.dump()
    restored.add(sa := world.start("sa"))
    for key, value in strong.items():
        sa.db.bucket("strong").compare_and_set(key, value, "new")
    assert missing(restored, dict.fromkeys(strong, b"new"), "strong") == missing(us, strong, "strong") == 0

    for bucket, expected in (("carts", values), ("strong", strong)):
        us.db.empty_bucket(bucket)
        wait_for_replication(eu)
        eu.run(f"backup restore --bucket {bucket}", tmp_path)
        wait_for_replication(eu)
        assert missing(us, expected, bucket) == 0


def test_a_full_restore_into_a_region_is_refused(world: Regions, tmp_path: Path) -> None:
    eu, _ = world.linked(eu=1, us=1)
    fill(source := world.start("ap"), 1)
    source.run("backup create", tmp_path)
    assert "region" in eu.run("backup restore", tmp_path, code=EXIT_REFUSED)


def test_a_backup_of_a_removed_region_is_refused_before_it_starts(world: Regions, tmp_path: Path) -> None:
    eu, us = world.linked(eu=1, us=1)
    eu.run("region remove us --yes")
    assert "serves no clients" in us.run("backup create --wait-timeout 1h", tmp_path, code=EXIT_UNAVAILABLE)
