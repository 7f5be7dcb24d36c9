"""A region that starts from old copies of its data directories is rejected, and harms no other region."""

import shutil
from pathlib import Path

import pytest
from cluster import WAIT_SECONDS
from region_clusters import Region, Regions, wait_for, wait_for_replication

EXIT_REJECTED = 11


def swap_directories(region: Region, folder: Path) -> None:
    region.kill()
    for node in region.nodes:
        shutil.move(node.data, folder / "current")
        shutil.move(folder / node.name, node.data)
        shutil.move(folder / "current", folder / node.name)


def copy_directories(region: Region, folder: Path) -> None:
    region.kill()
    for node in region.nodes:
        shutil.copytree(node.data, folder / node.name)
    region.revive()
    wait_for_replication(region)


def check_rejected(old: Region, healthy: Region) -> None:
    advice = f"quorate region remove {old.name} --allow-data-loss"
    for node in old.nodes:
        assert node.process
        assert node.process.wait(WAIT_SECONDS) == EXIT_REJECTED
        assert advice in node.wait_for_exit()
    assert advice in healthy.run("region status", code=None)


@pytest.mark.parametrize("nodes", [1, pytest.param(6, marks=pytest.mark.long)])
def test_an_old_secondary_revives_nothing_and_its_latest_directories_still_work(
    world: Regions, tmp_path: Path, nodes: int
) -> None:
    eu, us = world.linked(eu=1, us=nodes)
    eu.db.put("key", "value", level="each_quorum")
    copy_directories(us, tmp_path)
    eu.db.delete("key", level="each_quorum")
    wait_for(lambda: "1 key(s) removed" in eu.run("reap --yes", code=None))
    swap_directories(us, tmp_path)
    eu.kill()
    us.revive()
    for node in us.nodes:
        node.wait_for_peers(nodes - 1)
    eu.revive()
    check_rejected(us, eu)
    assert eu.dump() == []

    swap_directories(us, tmp_path)
    us.revive()
    wait_for_replication(eu)
    assert us.dump() == []


@pytest.mark.long
@pytest.mark.parametrize(("copy_of", "nodes"), [("running", 1), ("stopped", 1), ("stopped", 2)])
def test_a_copy_that_is_too_recent_to_be_detected_loses_no_increment(
    world: Regions, tmp_path: Path, copy_of: str, nodes: int
) -> None:
    eu, us = world.linked(eu=nodes, us=1)
    eu.connect(level="each_quorum").counter("sold").add(1)
    us.kill()
    shutil.copytree(us.nodes[0].data, tmp_path / "us" / us.nodes[0].name)
    if copy_of == "stopped":
        for node in eu.nodes:
            node.stop()
    # Before the witness restarts, or this copy could know a later generation than the witness's own.
    eu.kill()
    for node in eu.nodes:
        shutil.copytree(node.data, tmp_path / node.name)
    us.revive()
    eu.revive()
    wait_for_replication(eu)
    eu.connect(level="each_quorum").counter("sold").add(10)
    swap_directories(eu, tmp_path)
    # The witness keeps only its records, as if no generation had followed the copy.
    swap_directories(us, tmp_path / "us")
    for shard in list(us.nodes[0].data.glob("data/shard-*")):
        shutil.rmtree(shard)
        shutil.move(tmp_path / "us" / us.nodes[0].name / "data" / shard.name, shard)
    eu.revive()
    eu.db.counter("sold").add(100)
    assert eu.db.counter("sold").get() == 101
    us.revive()
    wait_for(lambda: [region.db.counter("sold").get() for region in (eu, us)], lambda totals: totals == [111, 111])


@pytest.mark.long
def test_only_a_rolling_restart_keeps_the_writers(world: Regions) -> None:
    eu, _ = world.linked(eu=2, us=1)
    first, second = eu.nodes
    for stops, expected in (
        ([first.stop], [0, 0]),
        ([second.stop], [0, 0]),
        ([first.kill], [1, 0]),
        ([first.stop, second.stop], [2, 1]),
    ):
        eu.db.put("key", "value", level="all")
        for stop in stops:
            stop()
        eu.revive()
        assert [node.log().count("new writers") for node in eu.nodes] == expected


@pytest.mark.long
def test_a_copy_of_a_stopped_node_takes_new_writers_although_its_peer_kept_running(
    world: Regions, tmp_path: Path
) -> None:
    eu, _ = world.linked(eu=2, us=1)
    node = eu.nodes[0]
    eu.db.put("key", "value", level="all")
    node.stop()
    shutil.copytree(node.data, tmp_path / "copy")
    eu.revive()
    node.stop()
    assert "new writers" not in node.log()
    shutil.rmtree(node.data)
    shutil.move(tmp_path / "copy", node.data)
    node.start()
    assert "new writers" in node.wait_for_exit()


@pytest.mark.long
def test_an_old_primary_cannot_catch_up_by_running_alone(world: Regions, tmp_path: Path) -> None:
    eu, us = world.linked(eu=1, us=1)
    eu.connect(level="each_quorum").counter("sold").add(1)
    copy_directories(eu, tmp_path)
    eu.connect(level="each_quorum").counter("sold").add(10)
    us.kill()
    swap_directories(eu, tmp_path)
    for _ in range(3):
        eu.kill()
        eu.revive()
        eu.connect().counter("sold").add(100)
    us.revive()
    check_rejected(eu, us)
    us.run("region remove eu --allow-data-loss --yes")
    assert us.db.counter("sold").get() == 11
