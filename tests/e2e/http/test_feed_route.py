"""The change feed over HTTP and from the command."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest
from calls import ask, bearer, command
from cluster import Cluster, Node

SHOP = "/v1/buckets/shop"


@pytest.fixture
def node() -> Iterator[Node]:
    with Cluster(nodes=1) as cluster:
        command(cluster.nodes[0], "bucket", "create", "shop", "--feed", "1h")
        yield cluster.nodes[0]


def read(node: Node, query: str) -> list[Any]:
    return [json.loads(line) for line in ask(node, "GET", f"{SHOP}/feed?{query}").body.splitlines()]


def test_http_and_the_command_share_tokens_and_events(node: Node) -> None:
    ask(node, "PUT", f"{SHOP}/keys/tea", b"green")
    *events, last = read(node, "")
    assert [event["kind"] for event in events] == ["reset", "put", "synced", "caught_up"]
    assert events[1]["siblings"][0]["value"] == "green"
    ask(node, "POST", f"{SHOP}/groups/sold/counters/tea", b'{"add": 2}')
    printed = command(node, "kv", "changes", "--bucket", "shop", "--since", last["next"], "--output", "json")
    sold, caught_up = map(json.loads, printed.splitlines())
    assert (sold["group"], sold["key"], sold["siblings"][0]["counter"]) == ("sold", "tea", 2)
    ask(node, "DELETE", f"{SHOP}/keys/tea")
    assert [line.get("kind") for line in read(node, f"since={caught_up['token']}")] == ["delete", "caught_up", None]
    assert read(node, "existing=false&follow&timeout=50ms")[-1]["next"]


def test_values_that_exceed_one_reply_are_all_delivered(node: Node) -> None:
    for key in "abcdef":
        ask(node, "PUT", f"{SHOP}/keys/{key}", b"v" * 1_000_000)
    assert sorted(line["key"] for line in read(node, "") if "key" in line) == list("abcdef")


def test_a_feed_needs_a_valid_token_and_the_right_to_read(node: Node) -> None:
    assert ask(node, "GET", f"{SHOP}/feed?since=junk").status == 400
    assert ask(node, "GET", "/v1/buckets/other/feed").status == 400
    root = command(node, "auth", "add", "root", "--operator")
    for bucket, status in ("shop", 200), ("other", 403):
        reader = bearer(command(node, "auth", "add", bucket, "--read", bucket, token=root))
        assert ask(node, "GET", f"{SHOP}/feed", headers=reader).status == status
