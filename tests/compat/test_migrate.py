"""Clusters below cluster version 4 migrate after a full stop. Release 0.4.0 founds and runs them."""

import shutil
import subprocess
from collections.abc import Iterator
from itertools import count
from pathlib import Path

import pytest
from cluster import Cluster, Node, binary
from region_clusters import Region, Regions, wait_for, wait_for_replication
from upgrades import Operator, format_of, previous_release, until

pytestmark = pytest.mark.long

REFUSAL = "runs below cluster version 4, which this release needs; nothing was changed. Stop every node of every region"
# What `killer.c` prints.
KILLED = "killed at a flush"


@pytest.fixture(scope="module")
def release() -> Path:
    return previous_release()


@pytest.fixture
def killer(tmp_path: Path) -> Path:
    library = tmp_path / "killer.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("killer.c")], check=True)
    return library


@pytest.fixture
def old(release: Path) -> Iterator[Operator]:
    with Cluster(3, {"cluster.version": 3}, program=release) as cluster:
        operator = Operator(cluster)
        operator.run("kv", "put", "key", "value", "--level", "all", program=release)
        yield operator


def start(node: Node, program: Path | None = None) -> None:
    node.program = program
    node.start()
    node.wait_for_log("serving")


def refusal(node: Node) -> str:
    """Starts this release, which must fail and leave the store as it was."""

    def contents() -> dict[Path, bytes]:
        files = (node.data / "data").rglob("*")
        return {file: file.read_bytes() for file in files if file.is_file() and file.name != "lock.mdb"}

    node.kill()
    before = contents()
    node.program = None
    node.start()
    log = node.wait_for_exit()
    assert contents() == before
    return log


def test_a_node_migrates_only_after_a_full_stop(old: Operator, release: Path) -> None:
    n1, n2, n3 = nodes = old.cluster.nodes
    assert REFUSAL in refusal(n1)
    n1.settings["cluster.secret"], secret = "not the secret of the others", n1.settings["cluster.secret"]
    assert "does not tell its version" in refusal(n1)
    n1.settings["cluster.secret"] = secret
    assert [format_of(node) for node in nodes] == [6] * 3
    start(n1, release)

    for node in nodes:
        node.kill()
    start(n1)
    start(n2)
    # A member that comes back with 0.4.0 adopts the version.
    start(n3, release)
    old.wait_until_connected()
    until("n3 has the version", lambda: n3.metric("cluster_version") == 4)
    assert (old.state(), [format_of(node) for node in nodes]) == (("mixed", 4), [7] * 3)

    for node in (n1, n2):
        old.restart(node, release)
    assert old.run("kv", "get", "key", "--level", "all") == "value"


def test_a_node_does_not_start_beside_release_0_3_at_version_4(release: Path, tmp_path: Path) -> None:
    # Only the release's number tells the two apart.
    older = tmp_path / "quorate"
    older.write_bytes(release.read_bytes().replace(b"0.4.0", b"0.3.0"))
    older.chmod(0o700)
    with Cluster(2, program=older) as cluster:
        n1, n2 = cluster.nodes
        operator = Operator(cluster)
        operator.run("kv", "put", "key", "value", "--level", "all", program=older)
        assert "0.3.0" in operator.run("upgrade", "status", program=older), "the release's number was not replaced"
        assert "runs a release before 0.4.0, which can't run beside this one; nothing was changed" in refusal(n1)
        assert n2.is_running()
        n2.kill()
        start(n1)
        n2.start()
        assert "runs a release that is too old for this cluster" in n2.wait_for_exit()
        start(n2)
        operator.wait_until_connected()
        assert operator.run("kv", "get", "key", "--level", "all") == "value"


def test_a_node_that_turns_tls_on_still_finds_the_older_ones(old: Operator) -> None:
    n1 = old.cluster.nodes[0]
    subprocess.run([binary(), "certs", "create-ca", "--dir", old.cluster.folder], check=True, capture_output=True)
    old.cluster.certify(n1)
    assert REFUSAL in refusal(n1)


def test_a_node_with_another_ca_does_not_migrate(release: Path, tmp_path: Path) -> None:
    subprocess.run([binary(), "certs", "create-ca", "--dir", tmp_path], check=True, capture_output=True)
    create = [binary(), "certs", "create-node", "n1", "127.0.0.1", "--dir", tmp_path]
    subprocess.run(create, check=True, capture_output=True)
    with Cluster(2, {"cluster.version": 3}, tls=True, program=release) as cluster:
        files = {"ca": "ca.crt", "certificate": "n1.crt", "key": "n1.key"}
        cluster.nodes[0].settings["tls"] = {setting: str(tmp_path / file) for setting, file in files.items()}
        assert "does not tell its version" in refusal(cluster.nodes[0])


def test_a_founder_that_is_killed_at_any_flush_gets_the_newest_version(killer: Path) -> None:
    with Cluster(1) as cluster:
        [node] = cluster.nodes
        for flush in count():
            node.kill()
            shutil.rmtree(node.data)
            node.start(LD_PRELOAD=str(killer), KILLED_AT=str(flush))
            was_done = "the cluster version has risen" in node.wait_for_exit()
            start(node)
            assert Operator(cluster).state() == ("complete", 5)
            if was_done:
                break


def test_a_new_node_neither_joins_nor_disturbs_an_older_cluster(old: Operator) -> None:
    n1, n2, n3 = old.cluster.nodes
    assert REFUSAL in old.cluster.add_node().wait_for_exit()
    n3.kill()
    shutil.rmtree(n3.data)
    assert REFUSAL in refusal(n3)
    assert [(format_of(node), node.metric("cluster_version")) for node in (n1, n2)] == [(6, 3)] * 2
    n1.kill()
    n2.kill()
    assert "can't found a ring with version 3" in refusal(n3)


def test_all_regions_must_stop_and_may_then_migrate_at_different_times(release: Path) -> None:
    with Regions() as world:
        clusters = [world.enter_context(Cluster(1, {"cluster.version": 3}, program=release)) for _ in range(2)]
        eu, us = (Region(name, cluster, world) for name, cluster in zip(("eu", "us"), clusters, strict=True))
        names = ["--this-region", "eu", "--this-endpoints", eu.cluster.endpoints]
        Operator(eu.cluster).run("region", "add", "us", us.cluster.endpoints, *names, program=release)
        assert REFUSAL in refusal(eu.nodes[0])
        us.kill()
        start(eu.nodes[0])
        eu.db.put("key", "value")
        start(us.nodes[0])
        wait_for_replication(eu)
        wait_for(lambda: us.db.exists("key"))
        us.run("upgrade finalize")
        assert [Operator(region.cluster).state() for region in (eu, us)] == [("complete", 5)] * 2


@pytest.mark.parametrize("version", [2, 3])
def test_a_kill_at_any_flush_loses_nothing(release: Path, killer: Path, tmp_path: Path, version: int) -> None:
    with Cluster(1, {"cluster.version": version}, program=release) as cluster:
        operator = Operator(cluster)
        [node] = cluster.nodes
        operator.run("kv", "put", "key", "value", program=release)
        node.kill()
        node.program = None
        # Without it, copies are small.
        (node.data / "ballast").unlink()
        original = node.data.rename(tmp_path / "original")
        states = set()
        for flush in count():
            shutil.copytree(original, node.data)
            node.start(LD_PRELOAD=str(killer), KILLED_AT=str(flush))
            node.wait_for_exit()
            found = format_of(node)
            start(node)
            is_raised_now = "the cluster version has risen" in node.log().rpartition(KILLED)[2]
            states.add((found, is_raised_now))
            assert (operator.state(), format_of(node)) == (("pending", 4), 7)
            assert operator.run("kv", "get", "key") == "value"
            node.kill()
            shutil.rmtree(node.data)
            if not is_raised_now:
                break
        assert states == {(version + 3, True), (7, True), (7, False)}
