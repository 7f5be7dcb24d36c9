"""Rings just past the size at which workers share their links (16 nodes), and at which reports omit peers (33)."""

import json
import os
import re
import signal
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

import pytest
from cluster import WAIT_SECONDS, Cluster, Node, binary

SMALL_RING_NODES_MAX = 16
LISTED_PEERS_MAX = 32
WORKERS = 3
# Nodes of one zone share no partition.
ZONES = ("a", "b", "c")
# No periodic sync opens connections while they are counted.
SETTINGS = {"workers": WORKERS, "background.exchange_every_ms": 0}
INBOUND = 'quorate_connections{from="nodes"}'
DOWN = 'quorate_peers{state="down"}'
OPENER = build_opener(ProxyHandler({}))


def command(node: Node, *arguments: str, code: int = 0) -> Any:
    line = [binary(), *arguments, "--endpoints", node.address, "--timeout", "60s", "--output", "json"]
    ran = subprocess.run(line, capture_output=True, text=True, timeout=2 * WAIT_SECONDS, check=False)
    assert ran.returncode == code, ran.stderr + ran.stdout
    return json.JSONDecoder().raw_decode(ran.stdout or "null")[0]


def http(node: Node, path: str, value: str | None = None) -> str:
    request = Request(node.url + path, value.encode() if value else None, method="PUT" if value else "GET")
    with OPENER.open(request, timeout=WAIT_SECONDS) as response:
        return response.read().decode()


def metric(node: Node, prefix: str) -> float:
    return sum(float(line.split()[-1]) for line in http(node, "/metrics").splitlines() if line.startswith(prefix))


def status(node: Node) -> Any:
    return command(node, "status", "--node", node.name)[0]


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.2)


def write_and_read(node: Node, prefix: str, level: str, keys: int = 60) -> None:
    """Each request has its own connection, so all workers get some. The node forwards those that it does not own."""
    for key in range(keys):
        path = f"/v1/buckets/default/keys/{prefix}{key}?level={level}&timeout=30s"
        http(node, path, prefix)
        assert http(node, path) == prefix


def commit(node: Node) -> None:
    plan = command(node, "ring", "plan")["plan"]
    command(node, "ring", "commit", "--epoch", str(plan["epoch"]), "--plan", plan["hash"], "--wait")


def wait_until_idle(cluster: Cluster) -> None:
    """Waits until the last node, which is no acceptor, has about one connection from each node of another zone."""
    same_zone = cluster.nodes[:: -len(ZONES)]
    comparing_users = 2
    wait_until(lambda: metric(cluster.nodes[-1], INBOUND) <= len(cluster.nodes) - len(same_zone) + comparing_users)


def test_workers_share_links_and_peers_have_their_own_slots() -> None:
    # A full mesh would need 64 slots.
    with Cluster(SMALL_RING_NODES_MAX + 1, SETTINGS | {"admission.connections_max": 16}, zones=ZONES) as cluster:
        write_and_read(cluster.nodes[-1], "shared", "quorum")
        assert [peer["state"] for peer in status(cluster.nodes[-1])["peers"]].count("down") == 0


@pytest.mark.long
def test_status_reaches_more_nodes_than_the_soft_file_limit_allows() -> None:
    with Cluster(SMALL_RING_NODES_MAX + 1) as cluster:
        limited = ["sh", "-c", 'ulimit -Sn 20 && exec "$@"', "sh", binary()]
        line = [*limited, "status", "--endpoints", cluster.nodes[0].address, "--timeout", "30s", "--output", "json"]
        ran = subprocess.run(line, capture_output=True, text=True, timeout=2 * WAIT_SECONDS, check=False)
        assert [node["state"] for node in json.loads(ran.stdout)] == ["serving"] * len(cluster.nodes), ran.stderr


@pytest.mark.long
def test_idle_links_reopen_for_requests() -> None:
    with Cluster(SMALL_RING_NODES_MAX + 1, SETTINGS, zones=ZONES) as cluster:
        node, neighbor = cluster.nodes[-1], cluster.nodes[-1 - len(ZONES)]
        wait_until_idle(cluster)
        wait_until(lambda: {peer["state"] for peer in status(node)["peers"]} == {"up"})
        before = status(neighbor)["counters"]["forwarded_here"]
        write_and_read(node, "first", "quorum", keys=200)
        assert status(neighbor)["counters"]["forwarded_here"] > before
        assert status(node)["counters"]["stood_in"] == 0


@pytest.mark.long
def test_a_hung_node_is_detected_without_open_links_and_gets_its_hints() -> None:
    with Cluster(SMALL_RING_NODES_MAX + 1, SETTINGS, zones=ZONES) as cluster:
        node, neighbor = cluster.nodes[-1], cluster.nodes[-1 - len(ZONES)]
        wait_until_idle(cluster)
        assert neighbor.process
        os.kill(neighbor.process.pid, signal.SIGSTOP)
        others = [other for other in cluster.nodes if other is not neighbor]
        wait_until(lambda: all(metric(other, DOWN) == 1 for other in others))
        assert command(node, "ring", "plan")["away"] == [neighbor.name]
        write_and_read(node, "hinted", "available")
        wait_until(lambda: any(metric(other, "quorate_hints{") for other in others))

        neighbor.start()
        wait_until(lambda: not any(metric(other, DOWN) or metric(other, "quorate_hints{") for other in others))
        write_and_read(node, "back", "all")


@pytest.mark.long
def test_without_gossip_every_link_stays_open() -> None:
    with Cluster(SMALL_RING_NODES_MAX + 1, SETTINGS | {"gossip.enabled": False}, zones=ZONES) as cluster:
        # Longer than two checks for idleness.
        time.sleep(12)
        cluster.nodes[-1].kill()
        wait_until(lambda: all(metric(node, DOWN) == 1 for node in cluster.nodes[:-1]))


@pytest.mark.long
def test_a_full_mesh_becomes_shared_links_under_load() -> None:
    with Cluster(SMALL_RING_NODES_MAX, SETTINGS) as cluster, ThreadPoolExecutor() as pool:
        node = cluster.nodes[0]
        wait_until(lambda: metric(node, INBOUND) >= (SMALL_RING_NODES_MAX - 1) * (WORKERS + 1))
        cluster.add_node().wait_for_log("staged to join")
        committed = pool.submit(commit, node)
        deadline = time.monotonic() + 2 * WAIT_SECONDS
        while not committed.done() or metric(node, INBOUND) > 2 * SMALL_RING_NODES_MAX:
            assert time.monotonic() < deadline
            write_and_read(node, str(time.time_ns()), "quorum", keys=10)
        committed.result()
        command(node, "kv", "put", "dead", "value", "--level", "all")
        command(node, "kv", "delete", "dead", "--level", "all")
        assert command(node, "reap", "--yes")["removed"] == 1


@pytest.mark.long
def test_buckets_staged_changes_and_users_reach_every_node() -> None:
    with Cluster(SMALL_RING_NODES_MAX + 1, SETTINGS) as cluster, ThreadPoolExecutor(24) as pool:
        first, last = cluster.nodes[0], cluster.nodes[-1]
        # With these names, the staged changes become too long to be sent without comparing first.
        names = [f"{number:064}" for number in range(48)]
        list(pool.map(lambda name: command(first, "bucket", "set", name, "--level", "quorum"), names))
        assert {bucket["bucket"] for bucket in command(last, "bucket", "list")} == set(names)
        assert status(last)["epoch"] <= len(names), "some buckets share an epoch"

        cluster.add_node().wait_for_log("staged to join")
        command(first, "ring", "stage", "reweight", "n2", "120")
        assert len(command(last, "ring", "plan")["staged"]) == 2

        def requires_token(node: Node) -> bool:
            try:
                http(node, "/v1/buckets/default/keys/absent")
            except HTTPError as error:
                return error.code == 401
            return False

        command(first, "auth", "add", "root", "--operator")
        wait_until(lambda: all(map(requires_token, cluster.nodes[:-1])))


@pytest.mark.long
def test_reports_list_a_bounded_number_of_peers() -> None:
    with Cluster(LISTED_PEERS_MAX + 2) as cluster:
        node = cluster.nodes[1]

        def listed_and_omitted() -> tuple[int, int, int]:
            report, series = status(node), re.findall(r"^quorate_peer_up\{", http(node, "/metrics"), re.MULTILINE)
            return len(report["peers"]), len(series), sum(group["count"] for group in report["omitted_peers"])

        wait_until(lambda: listed_and_omitted() == (0, 0, LISTED_PEERS_MAX + 1))
        # With custodians, only the leader of the audits names absent nodes, until reaping has stalled.
        command(node, "settings", "set", "ring.fallbacks", "off")
        cluster.nodes[0].kill()
        wait_until(lambda: listed_and_omitted() == (1, 1, LISTED_PEERS_MAX))
        assert not re.search(r"^quorate_reap_waiting\{.*\} 0", http(node, "/metrics"), re.MULTILINE)
        for other in cluster.nodes[2:]:
            other.kill()
        wait_until(lambda: metric(node, DOWN) == LISTED_PEERS_MAX + 1)
        assert listed_and_omitted() == (LISTED_PEERS_MAX, LISTED_PEERS_MAX, 1)
        wait_until(lambda: sum("reaping is waiting" in text for text in status(node)["warnings"]) == LISTED_PEERS_MAX)


@pytest.mark.long
def test_status_names_a_replaced_node_until_it_is_locked_out() -> None:
    with Cluster(3) as cluster:
        node = cluster.nodes[0]
        cluster.nodes[2].kill()
        # Its seed comes from `join.through`.
        cluster.add_node("--replace", "n3").wait_for_log("staged to join")
        commit(node)
        assert command(node, "status", "--summary")["replaced"] == ["n3"]
        command(node, "reap", "--yes")
        assert command(node, "status", "--summary")["replaced"] == []
