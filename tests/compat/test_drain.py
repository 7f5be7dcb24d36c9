"""A drain waits for the operations of clients, but not for a node's work as a replica, which continues."""

import os
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest
from cluster import Cluster, slow_disk
from region_clusters import Region, Regions, wait_for

pytestmark = pytest.mark.long


def test_a_node_that_is_always_busy_as_a_replica_can_be_drained():
    with ThreadPoolExecutor() as pool, Regions() as world:
        cluster = world.enter_context(Cluster(3))
        cluster.nodes[2].start(LD_PRELOAD=slow_disk(cluster.folder))
        for node in cluster.nodes:
            node.wait_for_peers(2)
        ring, done = Region("eu", cluster, world), Event()
        world.callback(done.set)

        def write(db):
            while not done.wait(0.03):
                db.put(os.urandom(4).hex(), "value")

        writers = [pool.submit(write, ring.db) for _ in range(4)]
        wait_for(lambda: ring.metric("store_records") > 600)
        output = ring.run("node drain n3 --force --wait --wait-timeout 25s")
        assert "; 0 still in flight" in output
        cluster.nodes[2].stop()
        done.set()
        for writer in writers:
            writer.result()


def test_a_drain_waits_for_the_operation_of_a_client():
    with ThreadPoolExecutor() as pool, Regions() as world:
        ring = world.start("eu")
        [node] = ring.nodes
        node.start(LD_PRELOAD=slow_disk(ring.cluster.folder, 2_000))
        node.wait()
        put = pool.submit(ring.connect(attempt_timeout=30).put, "key", "value")
        wait_for(lambda: put.done() or ring.metric("operations_in_flight"))
        ring.run("node drain n1 --wait")
        assert ring.metric("operations_in_flight") == 0
        put.result()
