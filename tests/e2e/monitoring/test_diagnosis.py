"""`top`, `slow`, `clients`, `disk` and the metrics point at what a test has planted."""

from __future__ import annotations

import json
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from itertools import count
from threading import Event
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener

import pytest
from cluster import SCHEMA, WAIT_SECONDS, Cluster, Node, binary, slow_disk

import quorate

KINDS = ("data", "tombstones", "indexes", "logs", "hints", "journals", "ballast", "unused")
HOSTILE = "\x1b[2J"


def run(node: Node, *arguments: str, code: int = 0, timeout: str = "30s") -> str:
    command = [binary(), *arguments, "--endpoints", node.address, "--timeout", timeout]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)
    assert ended.returncode == code, ended.stderr
    return ended.stdout


def report(node: Node, *arguments: str) -> Any:
    return json.loads(run(node, *arguments, "--output", "json"))


def connect(node: Node, name: str = "test") -> quorate.Client:
    return quorate.connect(node.address, name=name, timeout=60, attempt_timeout=30)


def wait_for(find: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + WAIT_SECONDS
    while not (found := find()):
        assert time.monotonic() < deadline
        time.sleep(0.05)
    return found


@contextmanager
def repeating(work: Callable[[], object]) -> Iterator[None]:
    done = Event()

    def repeat() -> None:
        while not done.wait(0.01):
            work()

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(repeat)
        try:
            yield
        finally:
            done.set()
        running.result()


def counted(node: Node, operation: str) -> float:
    series = rf'^quorate_operations_total\{{operation="{operation}".*\}} (\S+)'
    return sum(map(float, re.findall(series, node.fetch("/metrics"), re.MULTILINE)))


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    with Cluster(nodes=1, settings={"log.slow_ms": 1}) as cluster:
        yield cluster.nodes[0]


def test_every_method_that_touches_keys_is_counted(node: Node) -> None:
    run(node, "bucket", "set", "all", "--feed", "1h")
    path = "/v1/buckets/all"
    with connect(node) as db:
        bucket = db.ensure_bucket("all", indexes={"by_name": ["name"]})
        strong = db.ensure_bucket("strong", conflict_rule="strong")
        calls: dict[str, list[tuple[str, Callable[[], object]]]] = {
            "execute": [
                ("put", lambda: bucket.put("k", "v")),
                ("get", lambda: bucket.get("k")),
                ("put", lambda: bucket.ranking("r").add("m", 1)),
                ("delete", lambda: bucket.ranking("r").clear()),
                ("commit", lambda: db.transaction().put(strong, "k", "v").commit()),
            ],
            "list": [
                ("list", lambda: bucket.group("g").list()),
                ("list", lambda: bucket.group("g").count()),
                ("list", lambda: node.fetch(f"{path}/groups/g/keys")),
                ("ranking", lambda: bucket.ranking("r").top(1)),
                ("ranking", lambda: node.fetch(f"{path}/groups/r/ranking/count")),
            ],
            "query": [
                ("list", lambda: bucket.index("by_name").list()),
                ("list", lambda: bucket.index("by_name").count()),
            ],
            "scan": [
                ("scan", lambda: node.fetch(f"{path}/keys")),
                ("scan", lambda: run(node, "bucket", "describe", "all")),
            ],
            "changes": [("watch", lambda: node.fetch(f"{path}/changes?timeout=1s"))],
            "feed": [("feed", lambda: node.fetch(f"{path}/feed?timeout=1s"))],
        }
        methods = re.findall(r"^  (\w+) @\d+ \(request", (SCHEMA / "kv.capnp").read_text(), re.MULTILINE)
        # The first three are `execute` for one operation, and the others touch no keys.
        assert set(methods) - {"get", "put", "delete", "ring", "status"} == set(calls), "a new method needs a case"
        for operation, call in (case for cases in calls.values() for case in cases):
            before = counted(node, operation)
            call()
            wait_for(lambda operation=operation, before=before: counted(node, operation) > before)
    wait_for(lambda: any(point["lists"] for point in json.loads(node.fetch("/v1/load?window=1m"))["points"]))


def test_top_finds_a_hot_ranking_and_a_large_group(node: Node) -> None:
    with connect(node) as db:
        sold, timeline = db.bucket("shop").ranking(f"sold{HOSTILE}"), db.bucket("shop").group("timeline")
        timeline.put_many({f"{at:03}": "x" * 100 for at in range(300)})
        sold.add("tea", 1)
        with repeating(lambda: (sold.top(3), sold.top(3), sold.add("tea", 1), timeline.list(limit=1))):
            groups = wait_for(lambda: [it for it in [report(node, "top", "--for", "1s")["groups"]] if it[1:]])[0]
            table = wait_for(lambda: re.search(r"ranking +sold.*", run(node, "top", "--for", "1s")))
    hot, listed = groups[:2]
    assert (hot["bucket"], hot["group"], hot["lists"]) == ("shop", f"sold{HOSTILE}", 0)
    assert min(hot["rankings"], hot["writes"]) > 0
    assert (listed["group"], listed["reads"], listed["writes"]) == ("timeline", listed["lists"], 0)
    assert "\x1b" not in table.string
    largest = {"bucket": "shop", "group": "timeline", "items": 300, "value_bytes": 30_000, "bytes": 30_900}
    assert report(node, "top", "--largest", "--count", "1")["groups"] == [largest]


def test_slow_lists_the_pages_of_groups_and_rankings(node: Node) -> None:
    with connect(node, f"reports{HOSTILE}") as db:
        ranking, events = db.bucket("pages").ranking("scores"), db.bucket("pages").group("events")
        events.put_many({f"{at:04}": "x" * 200 for at in range(1_000)})
        for at in range(500):
            ranking.add(f"m{at}", at)

        def find(operation: str, read: Callable[[], object]) -> Any:
            read()
            requests = report(node, "slow", "--bucket", "pages", "--count", "300")["requests"]
            return next((request for request in requests if request["operation"] == operation), None)

        listed = wait_for(lambda: find("list", lambda: events.list(limit=1_000)))
        ranked = wait_for(lambda: find("ranking", lambda: ranking.top(1_000)))
        # The log has only a few lines a second.
        with repeating(lambda: events.list(limit=1_000)):
            node.wait_for_log("slow list in bucket pages")
    assert (listed["group"], listed["items"], listed["client"]) == ("events", 1_000, f"reports{HOSTILE}")
    assert (ranked["group"], ranked["outcome"], ranked["cause_node"]) == ("scores", "found", "n1")
    assert "\x1b" not in run(node, "slow", "--bucket", "pages")
    assert "events" not in node.log(), "the log has no keys"
    assert node.metric("slow_requests_total") >= 2
    assert len(json.loads(node.fetch("/v1/slow?limit=1"))["requests"]) == 1


def test_clients_ranks_by_rate_and_sees_a_client_that_keeps_no_connection(node: Node) -> None:
    def script() -> None:
        request = Request(f"{node.url}/v1/buckets/b/keys/k", headers={"User-Agent": "cron/1.0"})
        build_opener(ProxyHandler({})).open(request, timeout=WAIT_SECONDS).close()

    def is_ranked() -> bool:
        names = [row.split("  ")[0] for row in run(node, "clients").splitlines()[2:]]
        return names[0] == "noisy" and "HTTP (cron/1.0)" in names[: names.index("quiet")]

    with connect(node, "quiet") as quiet, connect(node, "noisy") as noisy:
        quiet.bucket("b").put("k", "v")
        with repeating(lambda: (noisy.get_many([str(at) for at in range(200)]), script())):
            # The put of the quiet client counts toward its rate for a while.
            wait_for(is_ranked)
            [listed] = json.loads(node.fetch("/v1/clients"))
    assert listed["clients"][0]["client"] == "noisy"
    assert listed["clients"][0]["operations_per_second"] > 0
    assert ("HTTP", "cron/1.0", "127.0.0.1") in [(it["client"], it["agent"], it["host"]) for it in listed["closed"]]


def test_a_list_is_one_operation_however_many_items_and_owners_it_has() -> None:
    with Cluster(nodes=3) as cluster:
        first = cluster.nodes[0]
        with connect(first) as db:
            for at in range(100):
                db.bucket("shop", level="all").ranking("sold").add(f"m{at}", at)
        with connect(first, "board") as db:
            for level in ("one", "quorum", "all"):
                assert len(db.bucket("shop", level=level).ranking("sold").top(100)) == 100
                db.bucket("shop", level=level).group("sold").list()
            clients = [client for node in json.loads(first.fetch("/v1/clients")) for client in node["clients"]]
        assert sum(client["operations"] for client in clients if client["client"] == "board") == 6
        assert sum(counted(node, "ranking") for node in cluster.nodes) == 3


def test_http_callers_are_named_until_there_are_too_many(node: Node) -> None:
    def count_as(agent: str) -> None:
        request = Request(f"{node.url}/v1/buckets/callers/groups/g/keys", headers={"User-Agent": agent})
        build_opener(ProxyHandler({})).open(request, timeout=WAIT_SECONDS).close()

    def find_slow() -> Any:
        count_as("report for sales/1.0")
        return report(node, "slow", "--bucket", "callers")["requests"]

    with connect(node) as db:
        db.bucket("callers").group("g").put_many({f"{at:04}": "x" * 200 for at in range(1_000)})
    lists = wait_for(lambda: [it for it in find_slow() if it["operation"] == "list"])
    assert {it["client"] for it in lists} == {"HTTP (report for sales/1.0)"}
    for at in range(40):
        count_as(f"fleet/{at}")
    listed = run(node, "clients")
    assert "HTTP (other callers)" in listed
    assert "quorate-http" not in listed


def test_callers_that_share_a_proxys_connection_are_told_apart(node: Node) -> None:
    with closing(HTTPConnection(node.url.removeprefix("http://"), timeout=WAIT_SECONDS)) as connection:
        for agent in ("first/1", "second/1", "second/1"):
            connection.request("GET", "/v1/buckets/b/keys/absent", headers={"User-Agent": agent})
            connection.getresponse().read()
        [listed] = json.loads(node.fetch("/v1/clients"))
    assert [it["operations"] for it in listed["clients"] if it["agent"] == "second/1"] == [2]


def test_disk_finds_an_oversized_change_log_before_and_after_a_checkpoint() -> None:
    with Cluster(nodes=1) as cluster:
        [node] = cluster.nodes
        run(node, "bucket", "set", "events", "--feed", "7d")
        with connect(node) as db:
            # A few long keys are overwritten again and again, and each write is logged with its key.
            for turn in range(50):
                db.bucket("events").put_many({f"{at:0400}": str(turn) for at in range(100)})
            db.bucket("files").put_many({str(at): "x" * 10_000 for at in range(50)})
            db.bucket("queue").put_many({f"{at:0100}": "x" for at in range(500)})
            db.bucket("queue").delete_many([f"{at:0100}" for at in range(500)])
        for _ in ("in the journal", "in the tables"):
            found = report(node, "disk")
            [disk], (events, files, queue) = found["nodes"], found["buckets"]
            assert (events["bucket"], events["feed_ms"]) == ("events", 7 * 86_400_000)
            assert disk["logs_bytes"] == events["logs_bytes"] > 2_000_000
            assert disk["indexes_bytes"] < disk["logs_bytes"] / 4
            assert 450_000 < files["data_bytes"] < 600_000
            assert (queue["data_bytes"], files["tombstones_bytes"]) == (0, 0)
            assert disk["tombstones_bytes"] == queue["tombstones_bytes"] > 40_000
            assert sum(disk[f"{kind}_bytes"] for kind in KINDS) == disk["total_bytes"]
            assert node.metric("bucket_feed_log_bytes") == events["logs_bytes"]
            assert f'quorate_disk_used_bytes{{kind="logs"}} {disk["logs_bytes"]}' in node.fetch("/metrics")
            assert json.loads(node.fetch("/v1/disk"))["buckets"][0]["logs_bytes"] == events["logs_bytes"]
            node.stop()
            node.start()
            node.wait()

        def is_size_of_files() -> bool:
            files = sum(path.stat().st_blocks * 512 for path in node.data.rglob("*") if path.is_file())
            return bool(abs(report(node, "disk")["nodes"][0]["total_bytes"] - files) < 65_536)

        wait_for(is_size_of_files)


def test_slow_and_disk_name_a_slow_disk_and_the_hints_for_a_node_that_is_down() -> None:
    with Cluster(nodes=4) as cluster:
        first, *_, last = cluster.nodes
        last.start(LD_PRELOAD=slow_disk(cluster.folder, 600))
        last.wait()
        first.wait_for_peers(3)
        with connect(first, "checkout") as db:
            keys = (f"cart-{at}" for at in count())

            def find() -> Any:
                db.bucket("carts", level="all").put(next(keys), "tea")
                requests = report(first, "slow", "--bucket", "carts")["requests"]
                return next((it for it in requests if (it["cause"], it["cause_node"]) == ("disk", "n4")), None)

            slow = wait_for(find)
            assert (slow["operation"], slow["key"][:5], slow["client"]) == ("put", "cart-", "checkout")
            assert "disk of n4" in run(first, "slow")
            assert max(report(first, "disk")["nodes"], key=lambda node: node["disk_wait_ms"])["node"] == "n4"
            last.kill()

            def hints() -> int:
                db.bucket("carts").put(next(keys), "x" * 10_000)
                nodes = json.loads(run(first, "disk", "--output", "json", code=5, timeout="3s"))["nodes"]
                assert "error" in nodes[-1]
                return sum(node.get("hints_bytes", 0) for node in nodes)

            wait_for(lambda: hints() > 10_000)
