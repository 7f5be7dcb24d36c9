"""Identities over HTTP: challenges, the audit log, revocation, and what tenants see of each other."""

from __future__ import annotations

import json
from collections.abc import Iterator
from http.client import HTTPConnection

import pytest
from calls import TIMEOUT_SECONDS, ask, bearer, command, wait_until
from cluster import Cluster, Node

KEY = "/v1/buckets/b/keys/k"


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    with Cluster(nodes=1) as cluster:
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def root(node: Node) -> str:
    return command(node, "auth", "add", "root", "--operator")


def audit_lines(node: Node, address: str) -> list[str]:
    return [line for line in node.log().splitlines() if "audit: " in line and f"{address}:" in line]


@pytest.mark.usefixtures("root")
def test_browsers_are_offered_basic_and_scripts_are_not(node: Node) -> None:
    def schemes(headers: dict[str, str]) -> list[str]:
        return [
            line.split()[0] for line in ask(node, "GET", KEY, headers=headers).headers.get_all("WWW-Authenticate", [])
        ]

    assert schemes({}) == ["Bearer", "Basic"]
    assert schemes({"X-Requested-With": "console"}) == ["Bearer"]


def test_the_audit_log_has_the_address_of_the_caller(node: Node, root: str) -> None:
    guest = bearer(command(node, "auth", "add", "guest", token=root))
    assert ask(node, "GET", KEY, headers=bearer("root.wrong"), source="127.0.0.2").status == 401
    assert ask(node, "POST", "/v1/repair", b"{}", bearer(root), source="127.0.0.3").status == 200
    assert ask(node, "POST", "/v1/repair", b"{}", guest, source="127.0.0.4").status == 403
    assert ask(node, "PUT", KEY, b"v", guest, source="127.0.0.5").status == 403
    assert ask(node, "PUT", KEY, b"v", {**guest, "Quorate-Session": ""}, source="127.0.0.6").status == 403
    wait_until(lambda: all(audit_lines(node, f"127.0.0.{last}") for last in range(2, 7)))
    assert ask(node, "POST", "/v1/repair", b"{}", bearer(root), source="127.0.0.7").status == 200
    wait_until(lambda: all("repairRun" in str(audit_lines(node, f"127.0.0.{last}")) for last in (3, 7)))
    assert not [line for line in audit_lines(node, "127.0.0.1") if "repairRun" in line or 'user="guest"' in line]


def test_writes_and_batches_need_no_client(node: Node, root: str) -> None:
    shop = bearer(command(node, "auth", "add", "shop", "--write", "b", token=root))
    assert ask(node, "PUT", KEY, b"v", shop).status == 204
    assert (
        b"stored"
        in ask(node, "POST", "/v1/batch", b'{"op": "put", "bucket": "b", "key": "k", "value": "v"}', shop).body
    )
    [listed] = json.loads(ask(node, "GET", "/v1/clients", headers=bearer(root)).body)
    assert not [client for client in listed["clients"] if client["user"] == "shop" and client["client"] != "HTTP"]


def test_a_watch_ends_when_its_right_is_revoked(node: Node, root: str) -> None:
    reader = bearer(command(node, "auth", "add", "reader", "--read", "plans", token=root))
    connection = HTTPConnection(node.http_address, timeout=TIMEOUT_SECONDS)
    connection.request("GET", "/v1/buckets/plans/changes?timeout=1h", headers=reader)
    watch = connection.getresponse()
    command(node, "auth", "revoke", "reader", "--read", "plans", token=root)
    ask(node, "PUT", "/v1/buckets/plans/keys/k", b"secret", bearer(root))
    assert [json.loads(line).get("error", {}).get("code") for line in watch.read().splitlines()] == ["forbidden"]
    connection.close()


def test_metrics_hide_the_names_of_other_tenants(node: Node, root: str) -> None:
    tenant = command(node, "auth", "add", "tenant", "--read", "merger", token=root)
    outsider = command(node, "auth", "add", "outsider", token=root)
    command(node, "bucket", "limit", "merger", "--stored", "1GB", token=root)

    def is_shown(token: str) -> bool:
        return b"merger" in ask(node, "GET", "/metrics", headers=bearer(token)).body

    wait_until(lambda: is_shown(root))
    assert is_shown(tenant) and not is_shown(outsider)
