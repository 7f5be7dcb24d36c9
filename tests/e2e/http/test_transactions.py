"""Transactions over HTTP: their actions, conditions, idempotency keys, permissions and limits."""

import json
from base64 import b64encode
from collections import Counter
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from calls import ask, bearer, command, wait_until
from cluster import Cluster, Node

import quorate

ROUTE = "/v1/transactions?timeout=30s"


@pytest.fixture(scope="module")
def nodes() -> Iterator[list[Node]]:
    with Cluster(nodes=3) as cluster:
        for bucket in ("orders", "stock"):
            command(cluster.nodes[0], "bucket", "create", bucket, "--conflict-rule", "strong")
        yield cluster.nodes


@pytest.fixture
def db(nodes: list[Node]) -> Iterator[quorate.Client]:
    with quorate.connect(nodes[0].address, timeout=30) as client:
        yield client


def action(op: str, key: str, bucket: str = "orders", **fields: object) -> dict[str, object]:
    return {"op": op, "bucket": bucket, "key": key, **fields}


def commit(
    node: Node, actions: object, headers: Mapping[str, str] | None = None, route: str = ROUTE
) -> tuple[int, dict[str, Any]]:
    body = actions if isinstance(actions, bytes) else json.dumps(actions).encode()
    response = ask(node, "POST", route, body, headers)
    return response.status, json.loads(response.body or b"{}")


def test_every_kind_of_action_takes_effect(nodes: list[Node], db: quorate.Client) -> None:
    orders, stock = db.bucket("orders"), db.bucket("stock")
    contexts = {key: str(orders.put(key, "old").context) for key in ("checked", "replaced", "deleted")}
    etag = ask(nodes[0], "GET", "/v1/buckets/orders/keys/replaced").headers["ETag"]
    actions = [
        action("check", "checked", context=contexts["checked"]),
        action("check", "missing", absent=True),
        action("put", "replaced", value="né", context=etag, ttl="2h"),
        action("delete", "deleted", context=contexts["deleted"]),
        {
            "op": "put",
            "bucket": "orders",
            "group": "ann",
            "key_base64": "/wA=",
            "value_base64": "AP8=",
            "if_absent": True,
        },
        action("increment", "visits", "stock", expires_at="2100-01-01T00:00:00Z"),
        action("increment", "debt", "stock", by=-(2**62), minimum=-(2**62), maximum=0),
    ]
    assert commit(nodes[1], actions, route=f"{ROUTE}&level=each_quorum") == (204, {})
    values = [orders.get_value(key) for key in ("checked", "missing", "replaced", "deleted")]
    assert values == [b"old", None, "né".encode(), None]
    assert orders.group("ann").get_value(b"\xff\0") == b"\0\xff"
    assert stock.get_value("debt") == str(-(2**62)).encode()
    replaced, visits = orders.get("replaced"), stock.get("visits")
    assert replaced and replaced.expires_at and replaced.expires_at - datetime.now(UTC) > timedelta(hours=1)
    assert visits and (visits.value, visits.expires_at) == (b"1", datetime(2100, 1, 1, tzinfo=UTC))


def test_a_false_condition_names_its_action_and_changes_nothing(nodes: list[Node], db: quorate.Client) -> None:
    group = db.bucket("stock").group("shelf")
    stale = str(group.put("jam", "1").context)
    group.put("jam", "2")
    for op, condition in [
        ("check", {"absent": True}),
        ("check", {"context": stale}),
        ("put", {"value": "3", "if_absent": True}),
        ("put", {"value": "3", "context": stale}),
        ("delete", {"context": stale}),
        ("increment", {"by": -3, "minimum": 0}),
        ("increment", {"maximum": 2}),
    ]:
        failing = action(op, "jam", "stock", group="shelf") | condition
        status, problem = commit(nodes[0], [action("put", "unplaced", value="jam"), failing])
        named = [problem[field] for field in ("code", "maybe_applied", "index", "bucket", "group", "key")]
        assert (status, named) == (409, ["conflict", False, 1, "stock", "shelf", "jam"]), failing
    assert (group.get_value("jam"), db.bucket("orders").get("unplaced")) == (b"2", None)


def test_orders_that_are_repeated_through_other_nodes_count_once(nodes: list[Node], db: quorate.Client) -> None:
    stock = db.bucket("stock")
    stock.put("tea", "5")

    def order(number: int, node: Node, count: int = 1) -> int:
        actions = [action("increment", "tea", "stock", by=-count, minimum=0), action("increment", "sold", "stock")]
        return commit(node, actions, {"Idempotency-Key": f"order-{number}"})[0]

    with ThreadPoolExecutor(8) as pool:
        first = list(pool.map(lambda number: order(number, nodes[0]), range(8)))
    assert Counter(first) == {204: 5, 409: 3}
    stock.increment("tea", 10)
    assert [order(number, nodes[1 + number % 2]) for number in range(8)] == first
    assert order(0, nodes[0], count=2) == 400
    assert [stock.get_value(key) for key in ("tea", "sold")] == [b"10", b"5"]


@pytest.mark.parametrize(
    ("second", "message"),
    [
        (action("delete", "refused"), "actions 0 and 1 are on the same key"),
        (action("delete", "k", "plain"), "transactions need strong buckets"),
        (action("delete", "k", "~transactions"), "action 1: a bucket name"),
        (action("delete", ""), "action 1: "),
        (action("get", "k"), "unknown variant `get`"),
        (action("put", "k", value="v", if_absnet=True), "unknown field `if_absnet`"),
        (action("put", "k"), "action 1: value: missing"),
        (action("put", "k", value="v", minimum=0), "action 1: a put cannot have minimum"),
        (action("put", "k", value="v", ttl="soon"), "action 1: ttl: "),
        (action("put", "k", value="v", context="YWJj", if_absent=True), "action 1: a key cannot be required both"),
        (action("put", "k", value="v", context=""), "a context must come from a read"),
        (action("put", "k", value="v", context="YWJj"), "context"),
        (action("check", "k", absent=False), "action 1: a check needs context or absent"),
        (action("increment", "k", if_absent=True), "action 1: an increment cannot have if_absent"),
        (action("increment", "k", minimum=1, maximum=0), "minimum is above its maximum"),
    ],
)
def test_an_invalid_action_refuses_the_whole_transaction(
    nodes: list[Node], db: quorate.Client, second: object, message: str
) -> None:
    status, problem = commit(nodes[0], [action("put", "refused", value="v"), second])
    assert (status, problem["code"], "index" in problem) == (400, "invalid_request", False)
    assert message in problem["detail"]
    assert db.bucket("orders").get("refused") is None


def test_a_request_of_the_wrong_form_is_refused(nodes: list[Node]) -> None:
    node, delete = nodes[0], action("delete", "k")
    repeated_field = b'[{"op": "delete", "bucket": "orders", "key": "a", "key": "b"}]'
    for body in (b"", b"[", b"[]", b"[1]", b"[\xff]", delete, repeated_field):
        assert commit(node, body)[0] == 400, body
    for header, value in (("If-None-Match", "*"), ("Idempotency-Key", '""'), ("Quorate-Session", "")):
        assert commit(node, [delete], {header: value})[0] == 400, header
    assert commit(node, [delete], route=f"{ROUTE}&level=one")[0] == 400
    assert commit(node, [delete], {"Quorate-Deadline": "2020-01-01T00:00:00Z"})[0] == 408
    assert ask(node, "GET", ROUTE).headers["Allow"] == "POST"


def test_the_largest_transactions_commit_and_larger_ones_are_refused(nodes: list[Node], db: quorate.Client) -> None:
    def puts(count: int, size: int) -> list[dict[str, object]]:
        value = b64encode(b"\xff" * size).decode()
        return [action("put", f"large-{number}", value_base64=value) for number in range(count)]

    assert [commit(nodes[0], puts(*shape))[0] for shape in ((101, 1), (5, 10**6), (1, 2**20 + 1))] == [413] * 3
    assert db.bucket("orders").get("large-0") is None
    assert [commit(nodes[0], puts(*shape))[0] for shape in ((100, 1), (4, 10**6))] == [204, 204]
    assert [len(db.bucket("orders").get_value(f"large-{number}") or b"") for number in (3, 99)] == [10**6, 1]


def test_the_callers_permissions_limits_and_idempotency_keys_apply() -> None:
    with Cluster(nodes=1) as cluster:
        [node] = cluster.nodes
        root = command(node, "auth", "add", "root", "--operator")
        for bucket in ("orders", "stock"):
            command(node, "bucket", "create", bucket, "--conflict-rule", "strong", token=root)
        clerk = bearer(command(node, "auth", "add", "clerk", "--write", "orders", "--read", "stock", token=root))
        put, check = action("put", "k", value="v"), action("check", "k", "stock", absent=True)
        assert commit(node, [put])[0] == 401
        for denied in (action("delete", "j", "stock"), action("check", "j", absent=True), action("increment", "j")):
            assert commit(node, [put, denied], clerk)[0] == 403, denied
        assert ask(node, "GET", "/v1/buckets/orders/keys/k", headers=bearer(root)).status == 404

        key = {"Idempotency-Key": "shared"}
        assert commit(node, [put, check], clerk | key)[0] == 204
        assert commit(node, [action("delete", "k")], bearer(root) | key)[0] == 204
        assert ask(node, "GET", "/v1/buckets/orders/keys/k", headers=bearer(root)).status == 404

        command(node, "auth", "limit", "clerk", "--operations", "1", token=root)
        wait_until(lambda: commit(node, [put], clerk, "/v1/transactions?timeout=200ms")[0] == 429)
