"""Listing, counting, trimming and clearing groups, and reading rankings, over HTTP."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest
from calls import ask, bearer, command
from cluster import Cluster, Node

SOLD = "/v1/buckets/shop/groups/sold"


@pytest.fixture
def node() -> Iterator[Node]:
    with Cluster(nodes=1) as cluster:
        for member, score in {"jam": 3, "rum": 5, "tea": 7}.items():
            body = json.dumps({"add": score}).encode()
            assert ask(cluster.nodes[0], "POST", f"{SOLD}/counters/{member}", body).status == 204
        yield cluster.nodes[0]


def test_a_ranking_is_read_trimmed_and_cleared(node: Node) -> None:
    assert b'"group":"sold"' in ask(node, "GET", "/v1/buckets/shop/keys?groups").body
    first = json.loads(ask(node, "GET", f"{SOLD}/ranking/top?limit=2").body)
    assert first["top"] == [["tea", 7], ["rum", 5]]
    steps: list[tuple[str, str, object]] = [
        ("GET", f"ranking/top?after={first['next']}", {"top": [["jam", 3]], "next": None}),
        ("GET", "ranking/rank?member=rum", {"rank": 2}),
        ("GET", "ranking/count", {"count": 3}),
        ("POST", "trim?keep_last=1", {"deleted": 2}),
        ("GET", "ranking/score?member=tea", {"score": 7}),
        ("GET", "ranking/score?member=rum", {"score": None}),
        ("POST", "clear", {"deleted": 1}),
        ("GET", "count", {"count": 0}),
    ]
    for method, path, expected in steps:
        assert json.loads(ask(node, method, f"{SOLD}/{path}").body) == expected, path


def test_only_a_ranking_is_cleared_as_a_ranking(node: Node) -> None:
    assert ask(node, "PUT", f"{SOLD}/keys/note", b"text").status == 204
    assert ask(node, "POST", f"{SOLD}/ranking/clear").status == 400
    assert json.loads(ask(node, "GET", f"{SOLD}/count").body) == {"count": 4}
    assert ask(node, "DELETE", f"{SOLD}/keys/note").status == 204
    assert ask(node, "POST", f"{SOLD}/ranking/clear", b'{"prefix":"j"}').status == 400
    assert json.loads(ask(node, "POST", f"{SOLD}/ranking/clear").body) == {"deleted": 3}


def count_gets(node: Node) -> float:
    lines = ask(node, "GET", "/metrics").body.decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith('quorate_operations_total{operation="get"'))


def test_a_page_takes_gets_only_for_values_that_do_not_fit_in_a_list(node: Node) -> None:
    path = "/v1/buckets/shop/groups/notes/keys"
    for key in "abcd":
        assert ask(node, "PUT", f"{path}/{key}", key.encode() * 100_000).status == 204
    # Two values fit. Each other item takes one get to see that it exists, and one to stream its value.
    counts = []
    for options, keys in (("limit=2", "ab"), ("limit=4", "abcd"), ("reverse", "dcba")):
        before = count_gets(node)
        *items, _ = map(json.loads, ask(node, "GET", f"{path}?values&{options}").body.splitlines())
        assert [item["values"][0]["value"] for item in items] == [key * 100_000 for key in keys]
        counts.append(count_gets(node) - before)
    assert counts == [0, 4, 4]


def test_mistakes_and_missing_rights_delete_nothing(node: Node) -> None:
    for path in ("trim", "trim?keep_last=", "trim?keep_last=-1", "clear?prefix=j", "clear?keep_last=1"):
        assert ask(node, "POST", f"{SOLD}/{path}").status == 400, path
    assert ask(node, "POST", f"{SOLD}/clear", b'{"prefix":"j"}').status == 400
    assert ask(node, "POST", f"{SOLD}/clear", headers={"If-Match": '"a"'}).status == 400
    assert ask(node, "POST", "/v1/buckets/shop/groups//clear").status in (400, 404)
    assert ask(node, "GET", f"{SOLD}/clear").status == 405
    for path in ("", "/", "/keys", "/keys/", "/counters/"):
        assert ask(node, "DELETE", SOLD + path).status in (400, 404, 405), path
    root = command(node, "auth", "add", "root", "--operator")
    for role in ("read", "write"):
        user = bearer(command(node, "auth", "add", role, f"--{role}", "shop", token=root))
        for path in ("clear", "ranking/clear", "trim?keep_last=1"):
            assert ask(node, "POST", f"{SOLD}/{path}", headers=user).status == 403
    assert json.loads(ask(node, "GET", f"{SOLD}/count", headers=bearer(root)).body) == {"count": 3}
