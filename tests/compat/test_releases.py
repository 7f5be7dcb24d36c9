"""Clusters that mix this release with real builds of the earlier ones, and their clients."""

import os
import subprocess
import sys
from itertools import takewhile
from pathlib import Path

import pytest
from cluster import WAIT_SECONDS, Cluster, binary
from region_clusters import Region, Regions, wait_for, wait_for_replication
from upgrades import EXIT_REFUSED, Operator, fetch, format_of, until

import quorate

pytestmark = pytest.mark.long

HERE = Path(__file__).parent
RELEASES = Path(binary()).resolve().parents[1] / "releases"
COMMITS = ("42c0db0", "c68df649", "bab6b04b", "5880542b", "560bcc03")
FIRST, SECOND, THIRD, FOURTH, FIFTH = (RELEASES / commit / "quorate" for commit in COMMITS)

# The releases that nodes can roll back to until finalization, with their cluster versions.
OLDER_VERSIONS = [pytest.param(SECOND, 2, id="c68df649"), pytest.param(THIRD, 3, id="bab6b04b")]
VERSION_4 = [pytest.param(FOURTH, 4, id="5880542b"), pytest.param(FIFTH, 4, id="560bcc03")]
FORMATS = {2: 5, 3: 6, 4: 7}
NAMES = {2: "0.1.0 (c68df649)", 3: "0.2.0"}


@pytest.fixture(scope="module", autouse=True)
def _releases():
    subprocess.run([HERE / "build-releases", RELEASES], check=True)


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


@pytest.mark.parametrize(("release", "version"), [*OLDER_VERSIONS, *VERSION_4])
def test_a_loaded_cluster_rolls_forward_back_and_forward_and_is_finalized(release, version):
    with Cluster(nodes=3, program=release) as cluster:
        operator = Operator(cluster)
        operator.wait_until_connected()
        operator.load()
        operator.run("bucket", "create", "carts", "--level", "quorum", program=release)
        operator.run("bucket", "create", "strong", "--conflict-rule", "strong", program=release)
        operator.run("kv", "put", "under the lock", "0", "--bucket", "carts")
        operator.token = operator.ask("auth", "add", "root", "--operator")["token"]
        token = add_user(operator, "shop", "--write", "carts,strong", "--read", "carts,strong")
        arguments = [cluster, token] + ["--data-types"] * (version >= 3) + ["--rankings"] * (version >= 4)
        applications = [Application("old", release, *arguments), Application("new", None, *arguments)]
        tokens = []

        def roll(program, end, name):
            for node in cluster.nodes:
                operator.restart(node, program)
                assert operator.state() == (end if node is cluster.nodes[-1] else "mixed", version)
                # What a mixed cluster stores must survive the way back, too.
                operator.run("bucket", "create", f"{name}-{node.name}", "--conflict-rule", "strong", via=node)
                tokens.append(add_user(operator, f"{name}-{node.name}", "--read", "default"))
                for application in applications:
                    application.wait_for_progress()
            assert [format_of(node) for node in cluster.nodes] == [FORMATS[version]] * 3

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
            if version >= 3:
                assert db.bucket("carts").counter("counter").get() == sum(rounds.values())
                assert db.bucket("carts").map("map").get() == rounds
            if version >= 4:
                assert dict(db.bucket("carts").ranking("rounds").top(10)) == rounds
            for name, count in rounds.items():
                keys = [f"{name} {at}" for at in range(count)]
                for bucket in ("carts", "strong"):
                    assert [found.value.decode() for found in db.bucket(bucket).get_many(keys)] == keys
                assert db.bucket("strong").increment(name) == count + 1
        for operator.token in tokens:
            assert operator.run("kv", "get", "key 1") == "value 1"


@pytest.mark.parametrize("release", [FIRST, SECOND], ids=["42c0db0", "c68df649"])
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


@pytest.mark.parametrize("release", [FIRST, SECOND], ids=["42c0db0", "c68df649"])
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


def test_bounds_and_expire_hold_at_every_step_of_an_upgrade():
    with Cluster(nodes=3, program=THIRD) as cluster, quorate.connect(cluster.endpoints, timeout=60) as db:
        operator = Operator(cluster)
        operator.wait_until_connected()
        stock = db.ensure_bucket("stock", conflict_rule="strong")

        def check():
            for key in "abcdef":
                stock.put(key, "3")
                assert stock.increment(key, -2, minimum=0) == 1
                with pytest.raises(quorate.ConflictError, match="minimum"):
                    stock.increment(key, -2, minimum=0)
                assert stock.get_value(key) == b"1"
                db.counter(key).add(level="quorum")
                for bucket, ttl in ((stock, 600), (stock, None), (db, 600), (db, None)):
                    assert bucket.expire(key, ttl)
                    assert bool(bucket.get(key, level="quorum").expires_at) == bool(ttl)

        check()
        for node in cluster.nodes:
            node.stop()
            node.program = None
            node.start()
            operator.wait_until_connected()
            check()
        operator.run("upgrade", "finalize")
        check()


def test_an_older_watch_shows_no_expiry_after_a_ttl_was_removed():
    program = """
import sys, quorate
stock = quorate.connect(sys.argv[1], timeout=60).bucket("stock")
with stock.watch() as watch:
    stock.increment("tea")
    assert next(change for change in watch if change.value == b"2").expires_at is None
"""
    with Cluster(nodes=1) as cluster, quorate.connect(cluster.endpoints, timeout=60) as db:
        stock = db.ensure_bucket("stock", conflict_rule="strong")
        stock.put("tea", "1", ttl=600)
        assert stock.expire("tea", None)
        client = python(THIRD, "-c", program, cluster.endpoints)
        client.communicate(timeout=WAIT_SECONDS)
        assert client.returncode == 0


def add_user(operator, name, *rights):
    """Returns the token when every node accepts it."""
    token, own = operator.ask("auth", "add", name, *rights)["token"], operator.token
    operator.token = token
    for node in operator.cluster.nodes:
        until(f"{node.name} knows {name}", lambda node=node: operator.succeeds("ring", "show", via=node))
    operator.token = own
    return token


@pytest.mark.parametrize(("release", "version"), OLDER_VERSIONS)
def test_an_old_node_blocks_finalization_and_is_refused_afterwards(release, version):
    with Cluster(nodes=3, program=release) as cluster:
        operator, (n1, n2, n3) = Operator(cluster), cluster.nodes
        operator.wait_until_connected()
        operator.load()
        if release == SECOND:
            assert "n1, n2 and n3 run 0.1.0 (c68df649)" in operator.run("upgrade", "finalize", code=EXIT_REFUSED)
        operator.restart(n1)
        operator.restart(n2)
        assert f"but n3 runs {NAMES[version]}" in operator.run("upgrade", "finalize", via=n3, code=EXIT_REFUSED)
        assert f"upgrade: mixed versions: n1 and n2 run {quorate.__version__}" in operator.run("status")
        assert 'quorate_upgrade_state{state="mixed"} 1' in fetch(n1, "/metrics")
        assert [format_of(node) for node in cluster.nodes] == [FORMATS[version]] * 3

        operator.restart(n3)
        waiting = cluster.add_node(program=release)
        until("n4 waits to join", lambda: operator.ask("status", "--summary")["waiting"] == ["n4"])
        operator.run("upgrade", "finalize")
        assert f"it supports cluster version {version}, and this cluster has version 5" in waiting.wait_for_exit()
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


def test_an_old_node_in_any_region_blocks_finalization() -> None:
    with Regions() as world:
        eu = world.start("eu", settings={"cluster.version": 3})
        us = Region("us", world.enter_context(Cluster(nodes=3, program=THIRD)), world)
        assert "cluster version" in world.start("ap").add(us, code=EXIT_REFUSED)
        eu.add(us)
        for node in us.nodes:
            message = eu.run("upgrade finalize", code=EXIT_REFUSED)
            assert "region us" in message and "0.2.0" in message
            assert {format_of(each) for each in eu.nodes + us.nodes} == {6}
            for region in (eu, us):
                region.db.counter("count").add(1)
            wait_for_replication(eu)
            Operator(us.cluster).restart(node)
        eu.run("upgrade finalize")
        assert Operator(us.cluster).state() == ("complete", 5)
        eu.db.counter("count").add(1)
        wait_for(lambda: [region.db.counter("count").get() for region in (eu, us)] == [7, 7])


def test_the_old_release_restores_a_backup_from_before_finalization(tmp_path: Path) -> None:
    with Cluster(nodes=1, settings={"cluster.version": 3}) as new, Cluster(nodes=1, program=THIRD) as old:
        source, target = Operator(new), Operator(old)
        before, after = str(tmp_path / "before"), str(tmp_path / "after")
        source.load()
        source.run("backup", "create", before)
        source.run("upgrade", "finalize")
        source.run("backup", "create", after)
        assert "needs cluster version 5" in target.run("backup", "restore", after, program=THIRD, code=None)
        target.run("backup", "restore", before, program=THIRD)
        assert target.run("kv", "get", "key 1") == "value 1"


def test_compression_feeds_and_backups_continue_through_an_upgrade_and_a_rollback(tmp_path: Path) -> None:
    backup, expected = str(tmp_path / "backup"), {}
    with Cluster(nodes=3, program=FOURTH) as cluster, quorate.connect(cluster.endpoints, timeout=60) as db:
        operator = Operator(cluster)
        until("the cluster has version 4", lambda: operator.state() == ("complete", 4))
        db.ensure_bucket("pages", compression="zstd", feed="1d")
        pages = db.bucket("pages", level="all")
        _, token = read_feed(pages, None)
        operator.run("backup", "create", backup, program=FOURTH)
        for program in (None, FOURTH):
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
    for program in (None, FOURTH):
        with Cluster(nodes=1, program=program) as cluster, quorate.connect(cluster.endpoints, timeout=60) as db:
            Operator(cluster).run("backup", "restore", backup, program=program)
            assert {item.key: item.value for item in db.bucket("pages").scan(values=True)} == expected


def read_feed(bucket, token):
    """Returns the events since the token, and the next token."""
    with bucket.changes(since=token) as feed:
        return list(takewhile(lambda event: event.kind != "caught_up", feed)), feed.token


def test_a_replaced_node_of_the_old_release_hands_over_once_it_is_upgraded():
    with Cluster(nodes=3, program=SECOND) as cluster:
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


def test_strong_buckets_and_users_wait_for_the_last_node_of_the_first_release():
    with Cluster(nodes=3, program=FIRST) as cluster:
        operator, (n1, n2, n3) = Operator(cluster), cluster.nodes
        operator.wait_until_connected()
        operator.load()
        operator.restart(n1)
        operator.restart(n2, SECOND)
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
        operator.restart(n1, SECOND)
        operator.token = operator.ask("auth", "add", "root", "--operator")["token"]
        operator.run("auth", "add", "ann", "--read", "default", via=n1)
        operator.restart(n1)
        operator.restart(n2)
        assert "n3 runs 0.1.0 (42c0db0), which ignores this cluster's users" in operator.run("status")
        operator.run("auth", "add", "bob", via=n1, code=EXIT_REFUSED)
        operator.run("auth", "remove", "ann", via=n1)


def test_this_client_drops_an_lww_bucket_and_counts_at_each_quorum_on_released_nodes():
    with Cluster(nodes=1, program=THIRD) as cluster, quorate.connect(cluster.endpoints, timeout=60) as db:
        bucket = db.ensure_bucket("latest", conflict_rule="lww")
        for keys in (bucket, bucket.group("g")):
            context = keys.put("k", "first").context
            keys.put("k", "hidden")
            keys.delete("k", context=context)
        db.drop_bucket("latest")
        assert (db.buckets(), bucket.get("k"), bucket.group("g").get("k")) == ([], None, None)
        db.ensure_bucket("strong", conflict_rule="strong")
        assert db.bucket("strong", level="each_quorum").increment("n") == 1
