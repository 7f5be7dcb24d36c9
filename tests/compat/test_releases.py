"""Clusters that mix this release with a real build of 0.4.0, and its clients."""

import json
import os
import subprocess
import sys
from itertools import takewhile
from pathlib import Path

import pytest
from cluster import WAIT_SECONDS, Cluster, binary
from region_clusters import Region, Regions, wait_for, wait_for_replication
from upgrades import EXIT_REFUSED, Operator, fetch, format_of, previous_release, until

import quorate

pytestmark = pytest.mark.long

HERE = Path(__file__).parent


@pytest.fixture(scope="module")
def release():
    return previous_release()


def python(release, *arguments, **options):
    """Starts Python with the client of a release, or with this one."""
    variables = os.environ | ({"PYTHONPATH": str(release.parent / "python")} if release else {})
    return subprocess.Popen([sys.executable, *arguments], env=variables, stdin=subprocess.PIPE, text=True, **options)


class Application:
    def __init__(self, name, release, cluster, *arguments):
        self.name = name
        self._log = cluster.folder / f"{name}.rounds"
        with self._log.open("w") as log:
            self.process = python(release, HERE / "workload.py", name, cluster.endpoints, *arguments, stdout=log)

    def rounds(self):
        assert self.process.poll() in (None, 0), f"an operation of the {self.name} client failed"
        return self._log.read_text().count("\n")

    def wait_for_progress(self):
        goal = self.rounds() + 5
        until(f"the {self.name} client has made progress", lambda: self.rounds() >= goal)

    def finish(self):
        self.process.communicate(timeout=WAIT_SECONDS)
        return self.rounds()


def test_a_loaded_cluster_rolls_forward_back_and_forward_and_is_finalized(release):
    with Cluster(nodes=3, program=release) as cluster:
        operator = Operator(cluster)
        operator.wait_until_connected()
        operator.load()
        operator.run("bucket", "create", "carts", "--level", "quorum", program=release)
        operator.run("bucket", "create", "strong", "--conflict-rule", "strong", program=release)
        operator.run("kv", "put", "under the lock", "0", "--bucket", "carts")
        operator.token = operator.ask("auth", "add", "root", "--operator")["token"]
        token = add_user(operator, "shop", "--write", "carts,strong", "--read", "carts,strong")
        arguments = [cluster, token]
        applications = [Application("old", release, *arguments), Application("new", None, *arguments)]
        tokens = []

        def roll(program, end, name):
            for node in cluster.nodes:
                operator.restart(node, program)
                assert operator.state() == (end if node is cluster.nodes[-1] else "mixed", 4)
                # What a mixed cluster stores must survive the way back, too.
                operator.run("bucket", "create", f"{name}-{node.name}", "--conflict-rule", "strong", via=node)
                tokens.append(add_user(operator, f"{name}-{node.name}", "--read", "default"))
                for application in applications:
                    application.wait_for_progress()
            assert [format_of(node) for node in cluster.nodes] == [7] * 3

        try:
            roll(None, "pending", "forward")
            roll(release, "complete", "back")
            roll(None, "pending", "again")
            operator.run("upgrade", "finalize")
            assert (operator.state(), [format_of(node) for node in cluster.nodes]) == (("complete", 5), [8] * 3)
            applications.append(Application("late", release, *arguments))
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
        assert operator.run("status", program=release).startswith("OK")
        with quorate.connect(cluster.endpoints, token=token, timeout=60, connect_timeout=30) as db:
            assert int(db.bucket("carts").get("under the lock").value) == sum(rounds.values())
            assert db.bucket("carts").counter("counter").get() == sum(rounds.values())
            assert db.bucket("carts").map("map").get() == rounds
            assert dict(db.bucket("carts").ranking("rounds").top(10)) == rounds
            for name, count in rounds.items():
                keys = [f"{name} {at}" for at in range(count)]
                for bucket in ("carts", "strong"):
                    assert [found.value.decode() for found in db.bucket(bucket).get_many(keys)] == keys
                assert db.bucket("strong").increment(name) == count + 1
        for operator.token in tokens:
            assert operator.run("kv", "get", "key 1") == "value 1"


def add_user(operator, name, *rights):
    """Returns the token when every node accepts it."""
    token, own = operator.ask("auth", "add", name, *rights)["token"], operator.token
    operator.token = token
    for node in operator.cluster.nodes:
        until(f"{node.name} knows {name}", lambda node=node: operator.succeeds("ring", "show", via=node))
    operator.token = own
    return token


def test_an_old_node_blocks_finalization_and_is_refused_afterwards(release):
    with Cluster(nodes=3, program=release) as cluster:
        operator, (n1, n2, n3) = Operator(cluster), cluster.nodes
        operator.wait_until_connected()
        operator.load()
        operator.restart(n1)
        operator.restart(n2)
        assert "but n3 runs 0.4.0" in operator.run("upgrade", "finalize", via=n3, code=EXIT_REFUSED)
        assert "upgrade: mixed versions: " in operator.run("status")
        assert 'quorate_upgrade_state{state="mixed"} 1' in fetch(n1, "/metrics")
        assert [format_of(node) for node in cluster.nodes] == [7] * 3

        operator.restart(n3)
        waiting = cluster.add_node(program=release)
        until("n4 waits to join", lambda: operator.ask("status", "--summary")["waiting"] == ["n4"])
        operator.run("upgrade", "finalize")
        assert "too old for this cluster, which has version 5" in waiting.wait_for_exit()
        assert "this release is too old for the cluster" in cluster.add_node(program=release).wait_for_exit()

        n3.stop()
        before = {file: file.read_bytes() for file in (n3.data / "data").rglob("*") if file.is_file()}
        n3.program = release
        n3.start()
        assert '"quorate data directory, format 8"' in n3.wait_for_exit()
        assert all(file.read_bytes() == content for file, content in before.items())

        for node in (n3, waiting):
            node.program = None
            node.start()
            node.wait_for_log("the cluster version has risen" if node is waiting else "serving")
        n3.wait()
        operator.commit_ring()
        assert format_of(waiting) == 8
        operator.verify()


def test_an_old_node_in_any_region_blocks_finalization(release: Path) -> None:
    with Regions() as world:
        eu = world.start("eu", settings={"cluster.version": 4})
        us = Region("us", world.enter_context(Cluster(nodes=3, program=release)), world)
        assert "cluster version" in world.start("ap").add(us, code=EXIT_REFUSED)
        eu.add(us)
        for node in us.nodes:
            message = eu.run("upgrade finalize", code=EXIT_REFUSED)
            assert "region us" in message and "0.4.0" in message
            assert {format_of(each) for each in eu.nodes + us.nodes} == {7}
            for region in (eu, us):
                region.db.counter("count").add(1)
            wait_for_replication(eu)
            Operator(us.cluster).restart(node)
        eu.run("upgrade finalize")
        assert Operator(us.cluster).state() == ("complete", 5)
        eu.db.counter("count").add(1)
        wait_for(lambda: [region.db.counter("count").get() for region in (eu, us)] == [7, 7])


def test_the_old_release_restores_a_backup_from_before_finalization(release: Path, tmp_path: Path) -> None:
    with Cluster(nodes=1, settings={"cluster.version": 4}) as new, Cluster(nodes=1, program=release) as old:
        source, target = Operator(new), Operator(old)
        before, after = str(tmp_path / "before"), str(tmp_path / "after")
        source.load()
        source.run("backup", "create", before)
        source.run("upgrade", "finalize")
        source.run("backup", "create", after)
        assert "needs cluster version 5" in target.run("backup", "restore", after, program=release, code=None)
        target.run("backup", "restore", before, program=release)
        assert target.run("kv", "get", "key 1") == "value 1"


def test_the_old_release_makes_backups_until_transactions_are_used(release: Path, tmp_path: Path) -> None:
    with Cluster(nodes=3) as cluster, quorate.connect(cluster.endpoints, timeout=60) as db:
        operator, strong = Operator(cluster), db.ensure_bucket("strong", conflict_rule="strong")
        strong.put("key", "value")
        for program in (None, release, release):
            operator.run("backup", "create", str(tmp_path), program=program)
        verified = subprocess.check_output([binary(), "backup", "verify", tmp_path, "--output", "json"])
        assert json.loads(verified)["buckets"] == {"strong": 1}
        db.transaction().delete(strong, "key").commit()
        for options in ([], ["--full"]):
            message = operator.run("backup", "create", str(tmp_path), *options, program=release, code=EXIT_REFUSED)
            assert "the cluster uses transactions" in message


def test_compression_feeds_and_backups_survive_an_upgrade_and_a_rollback(release: Path, tmp_path: Path) -> None:
    backup, expected = str(tmp_path / "backup"), {}
    with Cluster(nodes=3, program=release) as cluster, quorate.connect(cluster.endpoints, timeout=60) as db:
        operator = Operator(cluster)
        until("the cluster has version 4", lambda: operator.state() == ("complete", 4))
        db.ensure_bucket("pages", compression="zstd", feed="1d")
        pages = db.bucket("pages", level="all")
        _, token = read_feed(pages, None)
        operator.run("backup", "create", backup, program=release)
        for program in (None, release):
            for node in cluster.nodes:
                key = f"page {len(expected)}".encode()
                expected[key] = key * 500
                pages.put(key, expected[key])
                operator.restart(node, program)
                assert {key: pages.get_value(key) for key in expected} == expected
                events, token = read_feed(pages, token)
                assert "reset" not in {event.kind for event in events}
                assert (key, expected[key]) in [(event.key, event.value) for event in events if event.kind == "put"]
                operator.run("backup", "create", backup, program=program)
    for program in (None, release):
        with Cluster(nodes=1, program=program) as cluster, quorate.connect(cluster.endpoints, timeout=60) as db:
            Operator(cluster).run("backup", "restore", backup, program=program)
            assert {item.key: item.value for item in db.bucket("pages").scan(values=True)} == expected


def read_feed(bucket, token):
    """Returns the events since the token, and the next token."""
    with bucket.changes(since=token) as feed:
        return list(takewhile(lambda event: event.kind != "caught_up", feed)), feed.token


def test_a_replaced_node_of_the_old_release_hands_over_once_it_is_upgraded(release):
    with Cluster(nodes=3, program=release) as cluster:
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
        assert format_of(n3) == 8
        operator.verify()
