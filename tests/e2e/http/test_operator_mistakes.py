"""Administrative changes that would lose data, or silently do other than they say, by command and over HTTP."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest
from calls import ask, bearer, command
from cluster import Cluster, Node


class Operator:
    def __init__(self, node: Node) -> None:
        self.node = node
        self.token = command(node, "auth", "add", "root", "--operator")

    def run(self, line: str) -> Any:
        return json.loads(command(self.node, *line.split(), "--output", "json", token=self.token))

    def is_refused(self, line: str, message: str) -> None:
        with pytest.raises(AssertionError, match=message):
            self.run(line)

    def send(self, method: str, path: str, body: object) -> int:
        return ask(self.node, method, path, json.dumps(body).encode(), bearer(self.token)).status

    def user(self, name: str) -> Any:
        return next(user for user in self.run("auth list")["users"] if user["name"] == name)


@pytest.fixture(scope="module")
def root() -> Iterator[Operator]:
    with Cluster(nodes=1) as cluster:
        yield Operator(cluster.nodes[0])


def test_a_revocation_that_takes_no_access_away_is_refused(root: Operator) -> None:
    rights = root.run("auth add ann --read logs-*,logs-eu --owner carts")["user"]["rights"]
    root.is_refused("auth revoke ann", "no permission was given")
    root.is_refused("auth revoke ann --read cart", "has no permission `read cart`")
    root.is_refused("auth revoke ann --read *", "has no permission")
    root.is_refused("auth revoke ann --write carts", "through `owner carts`")
    root.is_refused("auth revoke ann --read logs-eu", "through `read logs-")
    assert root.send("PATCH", "/v1/users/ann", {"revoke": [{"role": "read", "buckets": "logs-us"}]}) == 409
    assert root.user("ann")["rights"] == rights
    narrowed = root.run("auth revoke ann --read logs-* --owner carts")["user"]["rights"]
    assert narrowed == [{"role": "read", "buckets": "logs-eu"}]


def test_a_user_keeps_the_limits_that_a_change_omits(root: Operator) -> None:
    root.run("auth add shop --owner shop-*")
    root.run("auth limit shop --stored 1GB")
    root.run("auth limit shop --operations 50")
    assert root.send("PATCH", "/v1/users/shop", {"limits": {"bytes_per_second": 7}}) == 200
    root.is_refused("auth limit shop", "no limit was given")
    assert root.user("shop")["limits"] == {"operations_per_second": 50, "bytes_per_second": 7, "stored_bytes": 10**9}
    root.run("auth limit shop --operations 0")
    assert root.user("shop")["limits"] == {"operations_per_second": 0, "bytes_per_second": 7, "stored_bytes": 10**9}


def test_a_bucket_keeps_both_quotas_and_its_eviction_when_its_rate_is_limited(root: Operator) -> None:
    root.run("bucket create pages --stored 3MB --when-full evict")
    root.run("bucket limit pages --operations 50")
    root.run("bucket set pages --max-bytes 1MB")
    assert root.send("PUT", "/v1/buckets/pages/limits", {"bytes_per_second": 7}) == 200
    assert root.send("PUT", "/v1/buckets/pages/limits", {}) == 400
    root.is_refused("bucket limit pages", "no limit was given")
    root.run("bucket set pages --max-bytes 9MB")
    pages = root.run("bucket describe pages")
    assert pages["limits"] == {"operations_per_second": 50, "bytes_per_second": 7, "stored_bytes": 3_000_000}
    assert pages["when_full"] == "evict"


@pytest.mark.parametrize(("before", "after"), [("siblings", "lww"), ("lww", "siblings")])
def test_the_conflict_rule_of_a_bucket_with_keys_changes_only_if_confirmed(
    root: Operator, before: str, after: str
) -> None:
    name = f"was-{before}"
    root.run(f"bucket set {name} --conflict-rule {before}")
    root.run(f"kv put item milk --bucket {name} --group ann")
    root.run(f"bucket set {name} --conflict-rule {before} --level quorum")
    for change in ("bucket set", "ring stage bucket"):
        root.is_refused(f"{change} {name} --conflict-rule {after}", "--yes")
    assert root.send("PATCH", f"/v1/buckets/{name}", {"conflict_rule": after}) == 400
    assert root.run(f"bucket describe {name}")["conflict_rule"] == before
    assert root.send("PATCH", f"/v1/buckets/{name}?confirm={name}", {"conflict_rule": after}) == 200
    assert root.run(f"bucket describe {name}")["conflict_rule"] == after
    root.run(f"bucket set {name} --conflict-rule {before} --yes")


def test_a_node_refuses_an_edit_of_its_bucket_settings_that_would_be_ignored() -> None:
    with Cluster(nodes=1, settings={"buckets.carts": {"level": "all"}}) as cluster:
        node = cluster.nodes[0]
        command(node, "bucket", "set", "carts", "--level", "one")
        node.settings["buckets.logins"] = {"level": "quorum"}
        node.start()
        log = node.wait_for_exit()
        assert "quorate bucket set logins" in log
        assert "quorate bucket set carts" not in log
        del node.settings["buckets.logins"]
        node.start()
        node.wait()
        command(node, "bucket", "set", "logins", "--level", "quorum")
        node.settings["buckets.logins"] = {"level": "quorum"}
        node.start()
        node.wait()
