"""Finalizing an upgrade, also when nodes are absent or killed. The nodes run this release in a ring founded with the
cluster version of 0.4.0, as after a rolling restart; `test_releases.py` has the real release."""

import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import Cluster
from upgrades import EXIT_MAYBE_APPLIED, EXIT_REFUSED, EXIT_UNAVAILABLE, Operator, fetch, finish, format_of, until


@pytest.fixture
def operator() -> Iterator[Operator]:
    with Cluster(nodes=3, settings={"cluster.version": 4}) as cluster:
        operator = Operator(cluster)
        operator.wait_until_connected()
        operator.load()
        yield operator


def test_finalization_is_pending_until_every_member_takes_part(operator):
    n1, _, n3 = nodes = operator.cluster.nodes
    assert "upgrade: finalization is pending" in operator.run("status", "--summary")
    assert json.loads(fetch(n1, "/v1/status"))["summary"]["upgrade"]["state"] == "pending"
    assert {'quorate_upgrade_state{state="pending"} 1.0', "quorate_cluster_version 4.0"} <= metrics(n1)

    n3.kill()
    assert "n3 does not answer" in operator.run("upgrade", "finalize", code=EXIT_UNAVAILABLE)
    assert "start n3, then quorate upgrade finalize" in operator.run("upgrade", "status", code=EXIT_UNAVAILABLE)
    n3.start()
    operator.wait_until_connected()
    assert [node["can_go_back"] for node in operator.ask("upgrade", "status")["nodes"]] == [True] * 3
    assert [format_of(node) for node in nodes] == [7] * 3

    # A node that waits to join is no member yet, and must be prepared before it gets data.
    newcomer = operator.cluster.add_node()
    until("n4 waits to join", lambda: operator.ask("status", "--summary")["waiting"] == ["n4"])
    assert format_of(newcomer) == 7
    assert operator.ask("upgrade", "finalize") == {"cluster_version": 5, "changed": True}
    assert operator.ask("upgrade", "finalize") == {"cluster_version": 5, "changed": False}
    operator.commit_ring()
    assert [format_of(node) for node in nodes] == [8] * 4
    assert "upgrade" not in operator.run("status", "--summary")
    assert {'quorate_upgrade_state{state="complete"} 1.0', "quorate_cluster_version 5.0"} <= metrics(newcomer)

    # The version is stored, not only learned from peers.
    for node in nodes:
        node.kill()
    n1.start()
    n1.wait()
    assert "quorate_cluster_version 5.0" in metrics(n1)


@pytest.mark.parametrize("victim", [0, 2], ids=["the coordinator", "another member"])
def test_a_node_that_is_killed_while_it_prepares_loses_nothing(operator, victim):
    nodes = operator.cluster.nodes
    # The node writes the new format to this path, and then blocks when it opens it again to flush it.
    trap = nodes[victim].data / "data/FORMAT.new"
    os.mkfifo(trap)
    with open(os.open(trap, os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as written:
        finalize = operator.start("upgrade", "finalize")
        until("the node prepares its directory", lambda: written.read() or finalize.poll() is not None)
    nodes[victim].kill()
    trap.unlink()
    message = finish(finalize, EXIT_MAYBE_APPLIED)
    assert "finalization was interrupted" in message
    assert nodes[victim].name in message

    nodes[victim].start()
    operator.wait_until_connected()
    assert (format_of(nodes[victim]), operator.state()[1]) == (7, 4)
    if victim > 0:
        assert "upgrade: finalization is incomplete" in operator.run("status", "--summary")
    operator.run("upgrade", "finalize")
    assert (operator.state(), [format_of(node) for node in nodes]) == (("complete", 5), [8] * 3)
    operator.verify()


def test_a_member_that_is_gone_blocks_until_it_is_removed(operator):
    operator.cluster.nodes[2].kill()
    assert "force-remove" in operator.run("upgrade", "finalize", code=EXIT_UNAVAILABLE)
    operator.run("ring", "stage", "force-remove", "n3")
    operator.commit_ring()
    operator.run("upgrade", "finalize")
    assert operator.state() == ("complete", 5)
    operator.verify()


def test_a_newcomer_is_prepared_only_for_the_version_of_its_ring() -> None:
    with Cluster(nodes=1, settings={"cluster.version": 4}) as cluster:
        operator = Operator(cluster)
        cluster.add_node()
        operator.commit_ring()
        assert (operator.state(), [format_of(node) for node in cluster.nodes]) == (("pending", 4), [7, 7])
        assert "can still roll back to 0.4.0" in operator.run("upgrade", "status")


def test_a_backup_is_not_restored_into_a_lower_version(tmp_path: Path) -> None:
    with Cluster(nodes=1) as new, Cluster(nodes=1, settings={"cluster.version": 4}) as old:
        source, target = Operator(new), Operator(old)
        source.load()
        source.run("backup", "create", str(tmp_path))
        for selection in ([], ["--bucket", "default"]):
            message = target.run("backup", "restore", str(tmp_path), *selection, code=EXIT_REFUSED)
            assert "the backup needs cluster version 5, but this cluster has 4" in message
        assert target.run("kv", "scan") == ""
        target.run("upgrade", "finalize")
        target.run("backup", "restore", str(tmp_path))
        assert target.run("kv", "get", "key 1") == "value 1"


def metrics(node):
    return set(fetch(node, "/metrics").splitlines())
