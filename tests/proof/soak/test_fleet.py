"""Large rings under load: with nodes always down, and through an upgrade. Below full scale they have 21 nodes."""

import random
import subprocess
import time
from statistics import mean

import pytest
from applications import (
    KINDS,
    PATIENT,
    SCALE,
    Application,
    create_buckets,
    errors,
    load,
    old_release,
    recording,
    repeating,
    upgrade,
    wait_for_handoff,
)
from checker import check
from cluster import ROOT, Cluster, binary
from region_clusters import Region, Regions, wait_for

pytestmark = pytest.mark.long

IS_FULL = SCALE >= 1
ZONES = ("a", "b", "c")
# Each period has six audits. At a faster pace, those of 60 unoptimized nodes would take more than a core.
PERIODS, PERIOD_SECONDS = (20, 24) if IS_FULL else (12, 12)
SESSIONS_PER_SECOND = 100
# Sessions must outweigh the Merkle trees and their log, which fill up more slowly: to about 12 KiB for each replica of
# a partition, or 150 MB in all. They gain about 20 MB from the second to the last quarter.
SESSION_BYTES = 15_500
# From the second to the last quarter of the run. Without reaping, the factor is above 2.
GROWTH_MAX = 1.4


class BusyRegion(Region):
    """Gives commands the applications' timeouts. By default, `node drain` counts a node as down after two seconds."""

    def environment(self, query=PATIENT):
        return super().environment(query)


def test_disk_use_levels_off_while_nodes_are_always_down_and_disks_are_replaced():
    with Regions() as world:
        ring = start(world, Cluster(60 if IS_FULL else 21, zones=ZONES), version=5)
        history = world.enter_context(recording("fleet", [ring]))
        ring.run(f"autopilot set --min-nodes {len(ring.nodes)} --join-delay 2s")
        ring.run(f"settings set reap.lock_out_after {PERIOD_SECONDS}s --force")
        if not IS_FULL:
            # An absent node then blocks the same share of the partitions as at full scale.
            ring.run("settings set ring.fallbacks 3 --force")
        # Nodes of one zone share no partition, so no call may fail. The first victim leads the audits.
        first, *others = ring.nodes[:: len(ZONES)]
        victims, samples = [first, *random.sample(others, len(others))], []
        # Only the soak test gives the cache a quota.
        with load(history, [ring], [kind for kind in KINDS if kind != "cache"]):
            wait_for_full_audits(ring)
            first.kill()
            for period in range(PERIODS):
                returning, leaving = (victims[at % len(victims)] for at in (period, period + 1))
                write_sessions(ring, PERIOD_SECONDS // 2)
                leaving.kill()
                write_sessions(ring, PERIOD_SECONDS // 2)
                samples.append([ring.metric(name) for name in ("store_records", "store_used_bytes")])
                print(f"{time.strftime('%X')}: {returning.name} and {leaving.name} down; records, bytes: {samples[-1]}")
                if period % 4 == 1:
                    ring.cluster.replace_disk(returning)
                returning.start()
                returning.wait()
        verify(ring, history)
        quarter = PERIODS // 4
        for values in zip(*samples, strict=True):
            assert mean(values[-quarter:]) <= GROWTH_MAX * mean(values[quarter : 2 * quarter]), values


def test_a_large_ring_upgrades_under_load_and_then_reaps_with_a_node_down():
    release = old_release()
    with Regions() as world:
        cluster = Cluster(40 if IS_FULL else 21, zones=ZONES, program=release / "quorate")
        ring = start(world, cluster, version=4)
        history = world.enter_context(recording("upgrade", [ring]))
        # Small values, because the old nodes take a whole core even when they are idle.
        sessions = repeating([lambda: write_sessions(ring, 1, size=100)], 1)
        with load(history, [ring], KINDS, release=release), sessions:
            # In random order, so that each release leads audits of the other.
            for node in random.sample(ring.nodes, len(ring.nodes)):
                upgrade(ring, node)
            ring.run("upgrade finalize")
            wait_for_full_audits(ring)
            ring.nodes[0].kill()
            # Keys that become due from now on were written without that node.
            time.sleep(2 * PERIOD_SECONDS)
            wait_for_increase(ring, "reap_removed_keys_total", SESSIONS_PER_SECOND)
        verify(ring, history)


def test_audit_traffic_per_node_does_not_grow_with_the_ring():
    sizes = ["10", "30", "100"] if IS_FULL else ["7", "21"]
    report = subprocess.check_output([ROOT / "bench/reaping", "--binary", binary(), "--traffic", *sizes], text=True)
    print(report)
    smallest, *larger = (int(line.split()[2].replace(",", "")) for line in report.splitlines())
    # The leader polls a slow node more often. A table with an entry for each node would add far more.
    assert 0 < max(larger) <= 1.5 * smallest


def start(world, cluster, version):
    ring = BusyRegion("eu", world.enter_context(cluster), world)
    wait_for(lambda: ring.metric("cluster_version") == version * len(ring.nodes))
    create_buckets(ring)
    ring.run(f"settings set reap.after {PERIOD_SECONDS}s --force")
    return ring


def write_sessions(ring, seconds, size=SESSION_BYTES):
    """Writes a fixed number, so that the backlog does not depend on how long a busy machine takes."""
    for _ in range(seconds):
        sessions = [(random.randbytes(8), random.randbytes(size)) for _ in range(SESSIONS_PER_SECOND)]
        results = ring.db.bucket("logins").put_many(sessions, ttl=2)
        assert not [result for result in results if isinstance(result, Exception)]
        time.sleep(1 - time.monotonic() % 1)


def wait_for_full_audits(ring):
    """Waits for several, since the first may have begun under earlier settings."""
    wait_for_increase(ring, "reap_audits_total", 3 * len(ring.nodes))


def wait_for_increase(ring, metric, amount):
    goal = ring.metric(metric) + amount
    wait_for(lambda: time.sleep(PERIOD_SECONDS / 4) or ring.metric(metric) >= goal)


def verify(ring, history):
    ring.revive()
    for node in ring.nodes:
        node.wait()
    wait_for_handoff(ring)
    with Application(ring, "python") as application:
        history += application.read_back(history)
    assert check(history) == []
    assert errors(history) == []
