"""Catching up between this release and 0.3.0, in both directions."""

import subprocess
from pathlib import Path

import pytest
from cluster import Cluster, binary
from region_clusters import Region, Regions, wait_for

pytestmark = pytest.mark.long

RELEASES = Path(binary()).resolve().parents[1] / "releases"

# Enough for every partition to be streamed.
KEYS = 30_000


@pytest.mark.parametrize("upgraded", [[2], [0, 1]], ids=["new-receiver", "new-sources"])
def test_a_node_catches_up_with_peers_of_the_other_release(upgraded: list[int]) -> None:
    subprocess.run([Path(__file__).with_name("build-releases"), RELEASES], check=True)
    with Regions() as world:
        ring = Region("ring", world.enter_context(Cluster(3, program=RELEASES / "5880542b" / "quorate")), world)
        wait_for(lambda: ring.metric("cluster_version") >= 5 * len(ring.nodes))
        for number in upgraded:
            node = ring.nodes[number]
            node.stop()
            node.program = None
            node.start()
            node.wait_for_peers(2)
        assert "20.0 MiB/s" in ring.run("settings set repair.max_rate 20MiB")
        ring.nodes[2].stop()
        ring.run(f"bench --keys={KEYS} --value-bytes=100 --reads=100 --seconds=10ms --warm-up=1ms --no-limits")
        ring.revive()
        wait_for(lambda: ring.metric("store_records") == 3 * KEYS)
