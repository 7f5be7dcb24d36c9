"""Requests at nodes that are not the usual coordinator, are drained, or are cut off."""

from __future__ import annotations

import os
import signal

import pytest
from calls import ask, command, wait_until
from cluster import Cluster

pytestmark = pytest.mark.long


def test_writes_at_changing_nodes_replace_each_other_also_at_a_drained_one() -> None:
    with Cluster(nodes=3) as cluster:
        first = cluster.nodes[0]
        command(first, "bucket", "create", "strong", "--conflict-rule", "strong")

        def write_in_turns(level: str) -> None:
            for key in (
                f"/v1/buckets/b/keys/{level}?level={level}&timeout=30s",
                "/v1/buckets/strong/keys/k?timeout=30s",
            ):
                for number in range(30):
                    response = ask(cluster.nodes[number % 3], "PUT", key, b"%d" % number)
                    assert (response.status, response.headers["Quorate-Siblings"]) == (204, "1"), response.body

        write_in_turns("one")
        command(first, "node", "drain", "n2")
        write_in_turns("quorum")


def test_a_node_without_peers_fails_the_cluster_check_and_stays_ready() -> None:
    with Cluster(nodes=3) as cluster:
        node, frozen = cluster.nodes[0], [other.process.pid for other in cluster.nodes[1:] if other.process]
        assert ask(node, "GET", "/health/cluster").status == 200
        try:
            for pid in frozen:
                os.kill(pid, signal.SIGSTOP)
            wait_until(lambda: ask(node, "GET", "/health/cluster").status == 503)
            assert ask(node, "GET", "/health/ready").status == 200
        finally:
            for pid in frozen:
                os.kill(pid, signal.SIGCONT)
        wait_until(lambda: ask(node, "GET", "/health/cluster").status == 200)
