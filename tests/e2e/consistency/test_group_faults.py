"""Indexed groups and rankings compared with a model. `rankings.rs` has kills, repair and a restore of everything."""

import fcntl
import json
import os
import struct
import subprocess
from concurrent.futures import ThreadPoolExecutor
from copy import copy, deepcopy
from functools import partial
from itertools import count

import pytest
from cluster import Cluster
from group_model import NUMBERS, RANKING, Model, member
from region_clusters import Region, Regions, wait_for, wait_for_replication

import quorate

pytestmark = pytest.mark.long

EXT4_IOC_SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, struct.pack("I", 2)


@pytest.fixture
def world():
    with Regions() as regions:
        yield regions


def indexed(region):
    model, db = Model(), region.connect(level="all")
    model.add(db, NUMBERS)
    model.wait_for_indexes(db, region.nodes)
    return model, db


class Disk:
    """An ext4 on a loop device, as in `support/src/disk.rs`."""

    def __init__(self, folder):
        self.image, self.path = folder / "image", folder / "mounted"

    def __enter__(self):
        self.path.mkdir()
        try:
            subprocess.run(["mkfs.ext4", "-q", "-F", self.image, "512M"], check=True)
            subprocess.run(["mount", "-o", "loop", self.image, self.path], check=True)
        except OSError, subprocess.CalledProcessError:
            pytest.skip("a loop-mounted ext4 needs root, loop devices, mkfs.ext4 and mount")
        return self

    def __exit__(self, *_):
        subprocess.run(["umount", "-l", self.path], check=False)
        self.image.unlink()

    def cut_power(self):
        descriptor = os.open(self.path, os.O_RDONLY)
        fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, WITHOUT_FLUSH)
        os.close(descriptor)

    def remount(self):
        subprocess.run(["umount", self.path], check=True)
        # Another test's mount namespace may keep the stopped file system alive. A copy gets its own loop device.
        new = self.image.with_suffix(".copy")
        subprocess.run(["cp", "--sparse=always", self.image, new], check=True)
        new.replace(self.image)
        subprocess.run(["mount", "-o", "loop", self.image, self.path], check=True)


def test_all_nodes_lose_power_during_writes(world, tmp_path):
    disk, cluster = world.enter_context(Disk(tmp_path)), Cluster(3)
    for node in cluster.nodes:
        (disk.path / node.name).mkdir()
        node.data.symlink_to(disk.path / node.name)
    region = Region("eu", world.enter_context(cluster), world)
    model, db = indexed(region)

    def write_until_failure(writer, first):
        for oldest in count(first):
            for write, offset in ((model.remove, 0), (model.add, 100), (model.add, len(NUMBERS))):
                try:
                    write(writer, [oldest + offset])
                except quorate.QuorateError:
                    return oldest + offset
        return None

    for _ in range(4):
        first = next(number for number in count() if member(number) in model.scores)
        with ThreadPoolExecutor() as pool, region.connect(timeout=10) as writer:
            writing = pool.submit(write_until_failure, writer, first)
            try:
                wait_for(lambda first=first: member(first + len(NUMBERS) + 20) in model.scores)
                disk.cut_power()
            finally:
                region.kill()
        disk.remount()
        region.revive()
        # Only the interrupted write has an unknown outcome.
        model.remove(db, [writing.result()])
        model.check(db)


def test_items_are_touched_expire_are_reaped_and_return(world):
    region = world.start("eu", 3)
    model, db = indexed(region)
    for number in range(300, 310):
        model.add(db, [number], 5, ttl=10)
        model.touch(db, [number], 3600)
    # These expire after the first TTL of the touched items.
    model.add(db, range(310, 360), 9, ttl=10)
    model.remove(db, range(50))
    model.wait_for_expiry(db, range(310, 360))
    model.check(db)

    model.add(db, [*range(10), *range(310, 320)], 2)
    region.run("settings set reap.after 2s --force")
    live = len(model.values) + len(model.scores)
    wait_for(lambda: region.metric("store_records"), lambda records: records == 3 * live)
    model.check(db)
    model.add(db, [*range(30), *range(330, 340)], -1)
    model.check(db)
    region.kill()
    region.revive()
    model.check(db)


def test_regions_merge_the_writes_of_an_outage(world):
    eu, us = world.start("eu", 3), world.start("us")
    (model, near), far = indexed(eu), us.connect(level="all")
    # Each way of replication has to update a ranking that is already in memory.
    Model().check(far)
    eu.add(us)
    wait_for_replication(eu)
    model.wait_for_indexes(far, us.nodes)

    model.add(us.connect(level="each_quorum"), range(280, 320), 3)
    model.remove(eu.connect(level="each_quorum"), range(20))
    for db in (near, far):
        model.check(db)

    us.kill()
    isolated = deepcopy(model)
    model.remove(near, range(20, 70))
    model.add(near, range(100, 150), 2)
    eu.kill()
    us.revive()
    isolated.check(far)
    # Additions survive a concurrent removal, and add up with concurrent ones.
    model.add(far, range(60, 80), 4)
    for name in map(member, range(140, 160)):
        far.ranking(RANKING).add(name, -7)
        model.scores[name] -= 7
    model.remove(far, range(200, 250))
    eu.revive()
    wait_for_replication(eu)
    for db in (near, far):
        model.check(db)


def test_a_partition_returns_to_a_node_that_had_indexed_it(world):
    region = world.start("eu", 1, {"cluster.replicas": 1})
    model, db = indexed(region)

    def commit():
        plan = wait_for(lambda: json.loads(region.run("ring plan --output json"))["plan"])
        region.run(f"ring commit --epoch {plan['epoch']} --plan {plan['hash']} --wait")

    n1, n2 = region.nodes[0], region.cluster.add_node()
    commit()
    for first, source, target in ((0, n1, n2), (50, n2, n1)):
        region.run(f"ring stage reweight {source.name} 1")
        region.run(f"ring stage reweight {target.name} 100000")
        commit()
        emptied = copy(region)
        emptied.nodes = [source]
        wait_for(partial(emptied.metric, "store_records"), lambda records: records == 0)
        model.wait_for_indexes(db, [target])
        model.remove(db, range(first, first + 50))
        model.add(db, range(first + 280, first + 350), -2)
        model.check(db)


def test_an_increment_is_restored_into_an_emptied_bucket_with_indexes(world, tmp_path):
    region = world.start("eu", 3)
    model, db = indexed(region)
    region.run("backup create", tmp_path)
    model.remove(db, range(50))
    model.add(db, range(280, 320), -2)
    region.run("backup create", tmp_path)
    Model().add(db, range(40, 60), 7)
    db.empty_bucket("default")
    Model().check(db)
    region.run("backup restore --bucket default", tmp_path)
    model.check(db)
    model.add(db, range(40, 60), 3)
    model.check(db)
