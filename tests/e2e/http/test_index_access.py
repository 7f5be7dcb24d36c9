"""Permissions, quotas and rate limits apply to secondary indexes, over HTTP and in the clients."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest
from calls import ask, bearer, command, wait_until
from cluster import Cluster, Node

import quorate

ORDERS = "/v1/buckets/orders"
DEFINITION = b'{"fields": ["at"]}'
QUERIES = ("indexes/mine/keys?values", "indexes/mine/count", "groups/shop/indexes/price/keys")


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    with Cluster(nodes=1) as cluster:
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def root(node: Node) -> str:
    token = command(node, "auth", "add", "root", "--operator")
    with connect(node, token) as db:
        orders = db.ensure_bucket("orders", indexes={"mine": ["user"]}, group_indexes={"price": ["total"]})
        orders.group("shop").put("tea", '{"user": "ann", "total": 4}')
    return token


def connect(node: Node, token: str) -> quorate.Client:
    return quorate.connect(node.address, token=token, timeout=30)


def assert_cannot_change_indexes(node: Node, token: str) -> None:
    assert ask(node, "PUT", f"{ORDERS}/indexes/new", DEFINITION, bearer(token)).status == 403
    assert ask(node, "DELETE", f"{ORDERS}/indexes/mine", headers=bearer(token)).status == 403
    with connect(node, token) as db:
        with pytest.raises(quorate.ForbiddenError):
            db.ensure_bucket("orders", indexes={"new": ["at"]})
        with pytest.raises(quorate.ForbiddenError):
            db.bucket("orders").drop_index("mine")


def test_a_reader_queries_but_neither_adds_nor_drops(node: Node, root: str) -> None:
    token = command(node, "auth", "add", "clerk", "--read", "orders", "--write", "orders", token=root)
    assert_cannot_change_indexes(node, token)
    assert {ask(node, "GET", f"{ORDERS}/{path}", headers=bearer(token)).status for path in QUERIES} == {200}
    with connect(node, token) as db:
        # A worker may ensure the indexes that exist already.
        orders = db.ensure_bucket("orders", indexes={"mine": ["user"]})
        assert [index.name for index in orders.indexes()] == ["mine", "price"]
        assert [item.key for item in orders.index("mine").iterate("ann")] == [b"tea"]


def test_a_writer_cannot_query(node: Node, root: str) -> None:
    writer = bearer(command(node, "auth", "add", "writer", "--write", "orders", token=root))
    assert {ask(node, "GET", f"{ORDERS}/{path}", headers=writer).status for path in QUERIES} == {403}


def test_a_stranger_sees_nothing_of_an_index(node: Node, root: str) -> None:
    token = command(node, "auth", "add", "stranger", "--owner", "other", token=root)
    assert_cannot_change_indexes(node, token)
    # The answer does not tell whether an index exists.
    for path in (*QUERIES, "indexes", "indexes/unknown/keys"):
        assert ask(node, "GET", f"{ORDERS}/{path}", headers=bearer(token)).status == 403, path
    for path in ("/v1/status", "/v1/settings", "/v1/buckets", "/metrics"):
        assert b"price" not in ask(node, "GET", path, headers=bearer(token)).body, path
    with connect(node, token) as db:
        orders = db.bucket("orders")
        for call in (orders.indexes, orders.index("mine").list, orders.index("unknown").count):
            with pytest.raises(quorate.ForbiddenError):
                call()


def test_an_owner_adds_and_drops(node: Node, root: str) -> None:
    with connect(node, command(node, "auth", "add", "owner", "--owner", "carts", token=root)) as db:
        db.bucket("carts").put("cart", '{"user": "ann"}')
        carts = db.ensure_bucket("carts", indexes={"mine": ["user"]})
        assert carts.index("mine").count("ann") == 1
        carts.drop_index("mine")
        assert carts.indexes() == []


def test_a_bucket_at_its_quota_answers_queries_and_indexes_no_refused_value(node: Node, root: str) -> None:
    value, statuses = json.dumps({"user": "ann", "text": "x" * 5_000}).encode(), []

    def is_refused() -> bool:
        statuses.append(ask(node, "PUT", f"/v1/buckets/posts/keys/{len(statuses)}", value, bearer(root)).status)
        return statuses[-1] == 507

    with connect(node, root) as db:
        posts = db.ensure_bucket("posts", max_bytes=50_000, indexes={"mine": ["user"]})
        wait_until(is_refused)
        assert posts.index("mine").count("ann") == statuses.count(204) > 0


def test_entries_count_toward_a_quota_and_a_build_waits_far_above_it(node: Node, root: str) -> None:
    # Each entry repeats its key, so one value has 50 kB of them.
    tagged = {f"{number:0200}": json.dumps({"tags": list(range(200))}) for number in range(1_000)}
    with connect(node, root) as db:
        small = db.ensure_bucket("small", max_bytes=50_000, indexes={"tags": ["tags"]})
        small.put(*next(iter(tagged.items())))
        wait_until(lambda: ask(node, "PUT", "/v1/buckets/small/keys/k", b"{}", bearer(root)).status == 507)
        small.drop_index("tags")
        wait_until(lambda: ask(node, "PUT", "/v1/buckets/small/keys/k", b"{}", bearer(root)).status == 204)

        large = db.ensure_bucket("large", max_bytes=2_000_000)
        large.put_many(tagged)
        command(node, "index", "add", "tags", "tags", "--bucket", "large", token=root)
        with pytest.raises(quorate.UnavailableError, match="still being built"):
            large.index("tags").count(7, timeout=3)
        assert 0 < large.indexes()[0].progress < 1
        db.ensure_bucket("large", max_bytes=0, indexes={"tags": ["tags"]})
        assert large.index("tags").count(7) == len(tagged)


def test_the_values_of_a_query_count_toward_the_rate_limit(node: Node, root: str) -> None:
    reader = bearer(command(node, "auth", "add", "hasty", "--read", "orders", token=root))
    command(node, "auth", "limit", "hasty", "--operations", "1", token=root)
    path = f"{ORDERS}/indexes/mine/keys?values&timeout=100ms"
    wait_until(lambda: ask(node, "GET", path, headers=reader).status == 429)
