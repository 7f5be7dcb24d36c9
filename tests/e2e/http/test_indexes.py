"""Adding, querying and dropping secondary indexes over HTTP."""

from __future__ import annotations

import json
from typing import Any

from calls import ask, wait_until
from cluster import Cluster

ORDERS = "/v1/buckets/orders"


def test_an_index_is_added_queried_and_dropped() -> None:
    with Cluster(nodes=1) as cluster:
        [node] = cluster.nodes

        def send(method: str, path: str, body: object = None) -> int:
            return ask(node, method, f"{ORDERS}/{path}", json.dumps(body).encode()).status

        def get(path: str) -> list[Any]:
            response = ask(node, "GET", f"{ORDERS}/{path}")
            assert response.status == 200, response.body
            return [json.loads(line) for line in response.body.splitlines()]

        # More than the node reads at a time.
        for at in range(60):
            assert send("PUT", f"keys/{at}", {"user": "ann", "at": at}) == 204
        assert send("PUT", "groups/shop/keys/number", {"user": 10}) == 204
        assert send("PUT", "groups/shop/keys/text", {"user": "10"}) == 204
        assert send("PUT", "indexes/mine", {"fields": ["user", "at"]}) == 200
        assert send("PUT", "indexes/mine", {"fields": ["at"]}) == 409
        # An index may have the name of a route.
        assert send("PUT", "indexes/keys", {"fields": ["user"], "grouped": True}) == 200
        wait_until(lambda: [index["ready"] for index in get("indexes")[0]["indexes"]] == [True, True])

        *first, end = get("indexes/mine/keys?equal=ann&reverse&limit=55")
        *rest, last = get(f"indexes/mine/keys?equal=ann&reverse&after={end['next']}")
        assert [int(item["key"]) for item in first + rest] == list(range(59, -1, -1))
        assert (len(first), "values" in first[0], last) == (55, False, {"next": None})
        found, _ = get("indexes/mine/keys?equal=ann&equal=7&values")
        assert json.loads(found["values"][0]["value"]) == {"user": "ann", "at": 7}
        for index in ("indexes/mine", "groups/shop/indexes/keys"):
            for value, key in (("10", "number"), ("%2210%22", "text")):
                found, _ = get(f"{index}/keys?equal={value}")
                assert (found["bucket"], found["group"], found["key"]) == ("orders", "shop", key)
        assert get("indexes/mine/count?equal=ann&start=9&end=12") == [{"count": 3}]
        assert get("groups/shop/indexes/keys/count") == [{"count": 2}]

        assert send("DELETE", "indexes/mine") == 200
        assert ask(node, "GET", f"{ORDERS}/indexes/mine/keys").status == 400
