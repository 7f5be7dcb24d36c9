"""Clusters that mix this release with real builds of the earlier ones, and their clients."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from cluster import WAIT_SECONDS, Cluster, binary
from upgrades import EXIT_REFUSED, Operator, fetch, format_of, until

import quorate

pytestmark = pytest.mark.long

HERE = Path(__file__).parent
RELEASES = Path(binary()).resolve().parents[1] / "releases"
FIRST, PREVIOUS = RELEASES / "42c0db0/quorate", RELEASES / "c68df649/quorate"


@pytest.fixture(scope="module", autouse=True)
def _releases():
    subprocess.run([HERE / "build-releases", RELEASES], check=True)


def python(release, *arguments, **options):
    """Starts Python with the client of a release, or with this one."""
    variables = os.environ | ({"PYTHONPATH": str(release.parent / "python")} if release else {})
    return subprocess.Popen([sys.executable, *arguments], env=variables, stdin=subprocess.PIPE, text=True, **options)


class Application:
    def __init__(self, name, release, cluster, token):
        self.name = name
        self._log = cluster.folder / f"{name}.rounds"
        with self._log.open("w") as log:
            self.process = python(release, HERE / "workload.py", name, cluster.endpoints, token, stdout=log)

    def rounds(self):
        assert self.process.poll() in (None, 0), f"an operation of the {self.name} client failed"
        return self._log.read_text().count("\n")

    def wait_for_progress(self):
        goal = self.rounds() + 5
        until(f"the {self.name} client has made progress", lambda: self.rounds() >= goal)

    def finish(self):
        self.process.communicate(timeout=WAIT_SECONDS)
        return self.rounds()


def test_a_loaded_cluster_rolls_forward_back_and_forward_and_is_finalized():
    with Cluster(nodes=3, program=PREVIOUS) as cluster:
        operator = Operator(cluster)
        operator.wait_until_connected()
        operator.load()
        operator.run("bucket", "create", "carts", "--level", "quorum", program=PREVIOUS)
        operator.run("bucket", "create", "strong", "--conflict-rule", "strong", program=PREVIOUS)
        operator.run("kv", "put", "under the lock", "0", "--bucket", "carts")
        operator.token = operator.ask("auth", "add", "root", "--operator")["token"]
        token = add_user(operator, "shop", "--write", "carts,strong", "--read", "carts,strong")
        applications = [Application("old", PREVIOUS, cluster, token), Application("new", None, cluster, token)]
        tokens = []

        def roll(program, end, name):
            for node in cluster.nodes:
                operator.restart(node, program)
                assert operator.state() == (end if node is cluster.nodes[-1] else "mixed", 2)
                # What a mixed cluster stores must survive the way back, too.
                operator.run("bucket", "create", f"{name}-{node.name}", "--conflict-rule", "strong", via=node)
                tokens.append(add_user(operator, f"{name}-{node.name}", "--read", "default"))
                for application in applications:
                    application.wait_for_progress()
            assert [format_of(node) for node in cluster.nodes] == [5] * 3

        try:
            roll(None, "pending", "forward")
            roll(PREVIOUS, "complete", "back")
            roll(None, "pending", "again")
            operator.run("upgrade", "finalize")
            assert (operator.state(), [format_of(node) for node in cluster.nodes]) == (("complete", 3), [6] * 3)
            applications.append(Application("late", PREVIOUS, cluster, token))
            for node in cluster.nodes:
                operator.restart(node)
                for application in applications:
                    application.wait_for_progress()
            rounds = {application.name: application.finish() for application in applications}
        finally:
            for application in applications:
                application.process.kill()
                application.process.wait()

        operator.verify()
        assert operator.run("status", program=PREVIOUS).startswith("OK")
        with quorate.connect(cluster.endpoints, token=token, timeout=60, connect_timeout=30) as db:
            assert int(db.bucket("carts").get("under the lock").value) == sum(rounds.values())
            for name, count in rounds.items():
                keys = [f"{name} {at}" for at in range(count)]
                for bucket in ("carts", "strong"):
                    assert [found.value.decode() for found in db.bucket(bucket).get_many(keys)] == keys
                assert db.bucket("strong").increment(name) == count + 1
        for operator.token in tokens:
            assert operator.run("kv", "get", "key 1") == "value 1"


@pytest.mark.parametrize("release", [FIRST, PREVIOUS], ids=["42c0db0", "c68df649"])
def test_groups_are_unsupported_until_finalization_and_old_clients_do_not_skip_their_items(release):
    with Cluster(nodes=3, program=release) as cluster:
        operator = Operator(cluster)
        operator.wait_until_connected()
        operator.load()
        # Nodes of the release ignore the prefix.
        assert len(operator.run("kv", "scan", "--prefix", "key 19").splitlines()) == 11
        for node in cluster.nodes:
            for group in "abcdef":
                for command in (["put", "k", "v", "--group"], ["list"]):
                    assert "unsupported" in operator.run("kv", *command, group, code=None)
            node.stop()
            node.program = None
            node.start()
            operator.wait_until_connected()
        operator.run("upgrade", "finalize")
        assert "group" not in operator.run("kv", "dump")
        operator.run("kv", "put", "k", "v", "--group", "a", "--level", "all")
        assert "upgrade the client" in operator.run("kv", "scan", program=release, code=None)
        assert len(operator.run("kv", "scan", "--bucket", "default", program=release).splitlines()) == 200


@pytest.mark.parametrize("release", [FIRST, PREVIOUS], ids=["42c0db0", "c68df649"])
def test_updates_and_touches_are_refused_until_finalization(release):
    commands = (["counter", "add"], ["set", "delete"], ["touch", "--ttl", "1h"])
    with Cluster(nodes=3, program=release) as cluster:
        operator = Operator(cluster)
        operator.wait_until_connected()
        for node in [None, *cluster.nodes]:
            if node is not None:
                node.stop()
                node.program = None
                node.start()
                operator.wait_until_connected()
            # Several keys, so that old and new nodes coordinate.
            for key in "abcdef":
                for command in commands:
                    assert "unsupported" in operator.run("kv", *command, key, code=None)
        assert operator.run("kv", "dump", "--level", "all").count('"key"') == 0
        operator.run("upgrade", "finalize")
        operator.run("kv", "counter", "add", "a", "2", "--level", "all")
        operator.run("kv", "touch", "a", "--ttl", "1h")
        assert operator.run("kv", "counter", "get", "a").strip() == "2"


def add_user(operator, name, *rights):
    """Returns the token when every node accepts it."""
    token, own = operator.ask("auth", "add", name, *rights)["token"], operator.token
    operator.token = token
    for node in operator.cluster.nodes:
        until(f"{node.name} knows {name}", lambda node=node: operator.succeeds("ring", "show", via=node))
    operator.token = own
    return token


def test_an_old_node_blocks_finalization_and_is_refused_afterwards():
    with Cluster(nodes=3, program=PREVIOUS) as cluster:
        operator, (n1, n2, n3) = Operator(cluster), cluster.nodes
        operator.wait_until_connected()
        operator.load()
        assert "n1, n2 and n3 run 0.1.0 (c68df649)" in operator.run("upgrade", "finalize", code=EXIT_REFUSED)
        operator.restart(n1)
        operator.restart(n2)
        assert "but n3 runs 0.1.0 (c68df649)" in operator.run("upgrade", "finalize", via=n3, code=EXIT_REFUSED)
        assert "upgrade: mixed versions: n1 and n2 run 0.2.0" in operator.run("status")
        assert 'quorate_upgrade_state{state="mixed"} 1' in fetch(n1, "/metrics")
        assert [format_of(node) for node in cluster.nodes] == [5] * 3

        operator.restart(n3)
        waiting = cluster.add_node(program=PREVIOUS)
        until("n4 waits to join", lambda: operator.ask("status", "--summary")["waiting"] == ["n4"])
        operator.run("upgrade", "finalize")
        assert "too old: it supports cluster version 2, and this cluster has version 3" in waiting.wait_for_exit()
        assert "this release is too old for the cluster" in cluster.add_node(program=PREVIOUS).wait_for_exit()

        n3.stop()
        before = {file: file.read_bytes() for file in (n3.data / "data").rglob("*") if file.is_file()}
        n3.program = PREVIOUS
        n3.start()
        assert '"quorate data directory, format 6" where this version knows' in n3.wait_for_exit()
        assert all(file.read_bytes() == content for file, content in before.items())

        for node in (n3, waiting):
            node.program = None
            node.start()
            node.wait_for_log("the cluster version has risen" if node is waiting else "serving")
        n3.wait()
        operator.commit_ring()
        assert format_of(waiting) == 6
        operator.verify()


def test_a_replaced_node_of_the_old_release_hands_over_once_it_is_upgraded():
    with Cluster(nodes=3, program=PREVIOUS) as cluster:
        operator, (n1, n2, n3) = Operator(cluster), cluster.nodes
        operator.wait_until_connected()
        operator.load()
        operator.restart(n1)
        operator.restart(n2)
        n3.kill()
        cluster.add_node("--join", n1.address, "--replace", "n3")
        operator.commit_ring()
        operator.run("upgrade", "finalize")
        n3.start()
        assert "node n3 runs a release that is too old" in n3.wait_for_exit()
        n3.program = None
        n3.start()
        n3.wait_for_log("may be stopped")
        assert format_of(n3) == 6
        operator.verify()


def test_strong_buckets_and_users_wait_for_the_last_node_of_the_first_release():
    with Cluster(nodes=3, program=FIRST) as cluster:
        operator, (n1, n2, n3) = Operator(cluster), cluster.nodes
        operator.wait_until_connected()
        operator.load()
        operator.restart(n1)
        operator.restart(n2, PREVIOUS)
        gated = [
            ("bucket", "create", "names", "--conflict-rule", "strong"),
            ("bucket", "set", "names", "--conflict-rule", "strong", "--yes"),
            ("bucket", "limit", "default", "--stored", "1GB"),
            ("auth", "add", "root", "--operator"),
            ("ring", "stage", "bucket", "names", "--conflict-rule", "strong"),
        ]
        for command in gated:
            for via in cluster.nodes:
                assert "but n3 runs 0.1.0 (42c0db0)" in operator.run(*command, via=via, code=EXIT_REFUSED)
        operator.restart(n2)
        assert "n3 runs 0.1.0 (42c0db0). The cluster version is 1" in operator.run("status")
        operator.run("bucket", "create", "carts", "--level", "quorum", via=n3)
        # No node may take a lock in an ordinary bucket for a plain put, which every caller wins.
        with quorate.connect(cluster.endpoints, timeout=60, connect_timeout=30) as db:
            for at in range(40):
                with pytest.raises(quorate.InvalidRequestError), db.bucket("names").lock(f"lock {at}", ttl=30):
                    pass

        # Nodes that have not heard from it since they started don't take it for upgraded.
        n3.kill()
        for node in (n1, n2):
            node.start()
        operator.wait_until_connected()
        assert "n3 does not answer and may run an older release" in operator.run(*gated[3], code=6)
        n3.program = None
        n3.start()
        operator.wait_until_connected()
        assert operator.state() == ("pending", 2)

        program = "import quorate, sys; db = quorate.connect(sys.argv[1], timeout=60); db.get('a'); print(); input()"
        client = python(FIRST, "-u", "-c", program, cluster.endpoints, stdout=subprocess.PIPE)
        assert client.stdout.readline() == "\n"
        operator.token = operator.ask("auth", "add", "root", "--operator")["token"]
        operator.run("auth", "add", "anonymous", "--read", "default", "--no-token")
        assert (
            "runs a release that is too old: it supports cluster version 1"
            in cluster.add_node(program=FIRST).wait_for_exit()
        )
        warning = operator.run(*gated[0])
        client.communicate("\n", timeout=WAIT_SECONDS)
        assert "clients of the first release (0.1.0, commit 42c0db0) can't connect" in warning
        assert "quorate-python/0.1.0 at 127.0.0.1" in warning
        operator.verify()


def test_a_cluster_that_got_users_too_early_warns_and_can_revoke_them():
    with Cluster(nodes=3, program=FIRST) as cluster:
        operator, (n1, n2, _) = Operator(cluster), cluster.nodes
        operator.wait_until_connected()
        operator.restart(n1, PREVIOUS)
        operator.token = operator.ask("auth", "add", "root", "--operator")["token"]
        operator.run("auth", "add", "ann", "--read", "default", via=n1)
        operator.restart(n1)
        operator.restart(n2)
        assert "n3 runs 0.1.0 (42c0db0), which ignores this cluster's users" in operator.run("status")
        operator.run("auth", "add", "bob", via=n1, code=EXIT_REFUSED)
        operator.run("auth", "remove", "ann", via=n1)
