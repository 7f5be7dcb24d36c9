"""The administration routes: who may use them, what they reject, and the load history of a cluster."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest
from calls import Response, ask, bearer, command, wait_until
from cluster import Cluster, Node

# Requests that neither a reader of `logs` nor the owner of `shop-*` may make.
RESTRICTED = [
    ("POST", "/v1/buckets", {"bucket": "logs", "properties": {"level": "all"}}),
    ("PATCH", "/v1/buckets/logs", {"level": "all"}),
    ("PATCH", "/v1/buckets/logs", {"max_bytes": "1MB", "when_full": "evict"}),
    ("PUT", "/v1/buckets/shop-carts/limits", {"stored_bytes": 1}),
    ("POST", "/v1/users", {"name": "new"}),
    ("PATCH", "/v1/users/owner", {"grant": [{"role": "operator", "buckets": "*"}]}),
    ("DELETE", "/v1/users/reader", None),
    ("POST", "/v1/users/root/tokens", {}),
    ("POST", "/v1/hot-keys", {}),
    ("GET", "/v1/slow", None),
    ("GET", "/v1/disk", None),
    ("GET", "/v1/clients", None),
    ("POST", "/v1/upgrade/finalize", None),
    ("GET", "/v1/regions", None),
    ("GET", "/v1/backups", None),
    ("GET", "/v1/autopilot", None),
    ("PATCH", "/v1/autopilot", {"min_nodes": 3}),
    ("PUT", "/v1/autopilot/pause", None),
    ("DELETE", "/v1/autopilot/pause", None),
]


class Api:
    def __init__(self, node: Node) -> None:
        self.node = node
        self.tokens = {"root": command(node, "auth", "add", "root", "--operator")}
        for name, role, buckets in [("owner", "Owner", "shop-*"), ("reader", "read", "logs")]:
            added = self.send(
                "root", "POST", "/v1/users", {"name": name, "rights": [{"role": role, "buckets": buckets}]}
            )
            self.tokens[name] = json.loads(added.body)["token"]

    def send(self, user: str, method: str, path: str, body: object = None, site: str = "same-origin") -> Response:
        headers = {**bearer(self.tokens[user]), "Sec-Fetch-Site": site}
        return ask(self.node, method, path, None if body is None else json.dumps(body).encode(), headers)


@pytest.fixture(scope="module")
def api() -> Iterator[Api]:
    with Cluster(nodes=1) as cluster:
        yield Api(cluster.nodes[0])


@pytest.mark.parametrize(("method", "path", "body"), RESTRICTED)
def test_other_users_and_other_sites_are_refused(api: Api, method: str, path: str, body: object) -> None:
    assert ask(api.node, method, path).status == 401
    assert [api.send(user, method, path, body).status for user in ("owner", "reader")] == [403, 403]
    assert api.send("root", method, path, body, site="cross-site").status == (200 if method == "GET" else 403)


@pytest.mark.parametrize("path", ["/v1/whoami", "/v1/load", "/v1/upgrade"])
def test_reports_for_all_users_still_need_a_user(api: Api, path: str) -> None:
    assert (ask(api.node, "GET", path).status, api.send("reader", "GET", path).status) == (401, 200)


@pytest.mark.parametrize(
    ("method", "path", "body", "status", "message"),
    [
        ("GET", "/v1/load?window=59s", None, 400, "between 1m and 1h"),
        ("GET", "/v1/load?window=1h1s", None, 400, "between 1m and 1h"),
        ("POST", "/v1/hot-keys", {"duration": "31s"}, 400, "at most 30s"),
        ("PATCH", "/v1/buckets/b", {"conflict_rule": "strong"}, 400, "?confirm=b"),
        ("PATCH", "/v1/buckets/b", {"w": 200}, 400, "r and w"),
        ("PUT", "/v1/buckets/b", {"when_full": "evict"}, 400, "needs a quota"),
        ("PUT", "/v1/buckets/b/limits", {"stored": 1}, 400, "stored_bytes"),
        ("PUT", "/v1/buckets/b/limits", {"stored_bytes": -1}, 400, "10MB"),
        ("POST", "/v1/users", {"name": "a b"}, 400, "name"),
        ("POST", "/v1/users", {"name": "reader"}, 409, "already exists"),
        ("POST", "/v1/users/typo/tokens", {}, 409, "no user typo"),
        ("DELETE", "/v1/users/root", None, 400, "operator"),
    ],
)
def test_mistakes_are_explained(api: Api, method: str, path: str, body: object, status: int, message: str) -> None:
    problem = json.loads(api.send("root", method, path, body).body)
    assert problem["status"] == status
    assert message in problem["detail"]


def test_a_token_is_neither_cached_nor_logged_and_ends_with_its_user(api: Api) -> None:
    added = api.send("root", "POST", "/v1/users", {"name": "guest"})
    api.tokens["guest"] = json.loads(added.body)["token"]
    assert added.headers["Cache-Control"] == "no-store"
    assert json.loads(api.send("guest", "GET", "/v1/whoami").body)["user"] == "guest"
    assert api.send("root", "DELETE", "/v1/users/guest").status == 200
    assert api.send("guest", "GET", "/v1/whoami").status == 401
    wait_until(lambda: "delete user guest" in api.node.log())
    assert api.tokens["guest"] not in api.node.log()


def test_the_load_history_counts_each_operation_once_through_a_restart() -> None:
    with Cluster(nodes=3) as cluster:
        first, _, last = cluster.nodes

        def load() -> Any:
            return json.loads(ask(first, "GET", "/v1/load?window=4m").body)

        def puts_and_missing_nodes() -> tuple[int, int]:
            report = load()
            puts = round(sum(point["puts"] for point in report["points"]) * report["step_ms"] / 1000)
            return puts, sum("error" in node for node in report["nodes"])

        for count, node in zip([3, 5, 9], cluster.nodes, strict=True):
            for key in range(count):
                assert ask(node, "PUT", f"/v1/buckets/b/keys/{count}-{key}?timeout=30s", b"v").status == 204
        wait_until(lambda: puts_and_missing_nodes() == (17, 0))
        last.kill()
        wait_until(lambda: puts_and_missing_nodes() == (8, 1))
        last.start()
        wait_until(lambda: puts_and_missing_nodes() == (8, 0))
        assert all(point["nodes"] < 3 for point in load()["points"] if point["puts"])
