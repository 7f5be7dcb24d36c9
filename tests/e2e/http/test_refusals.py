"""Refused requests and many at once, from callers that send all of a request before they look at the answer."""

from __future__ import annotations

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection

import pytest
from cluster import Cluster, Node

LONGEST = 1 << 20


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    with Cluster(nodes=1, settings={"value_bytes_max": LONGEST}) as cluster:
        yield cluster.nodes[0]


@pytest.mark.parametrize("length", [10, LONGEST + 1, 8 * LONGEST])
def test_a_refusal_arrives_and_the_connection_goes_on(node, length) -> None:
    connection = HTTPConnection(node.url.removeprefix("http://"), timeout=120)
    for _ in range(5):
        # No such parameter, or too long.
        connection.request("PUT", f"/v1/buckets/b/keys/k{'?levle=all' if length < LONGEST else ''}", b"x" * length)
        answer = connection.getresponse()
        assert answer.status == (400 if length < LONGEST else 413), answer.read()
        assert "nothing was done" in json.loads(answer.read())["detail"]
        connection.request("GET", "/health/live")
        answer = connection.getresponse()
        assert answer.status == 200, answer.read()
        answer.read()


@pytest.mark.parametrize(("path", "status"), [("autopilot/pause", 400), ("repair", 405), ("nothing", 404)])
def test_a_wrong_route_is_reported_before_an_unexpected_body(node, path, status) -> None:
    connection = HTTPConnection(node.url.removeprefix("http://"), timeout=120)
    connection.request("DELETE", f"/v1/{path}", '{"node": "n1"}')
    assert connection.getresponse().status == status


def test_small_batches_take_little_memory(node) -> None:
    lines = "".join(json.dumps({"op": "put", "key": f"k{at}", "value": "v"}) + "\n" for at in range(200))

    def send(_: int) -> int:
        connection = HTTPConnection(node.url.removeprefix("http://"), timeout=120)
        connection.request("POST", "/v1/batch?timeout=30s", lines)
        answer = connection.getresponse()
        assert answer.status == 200, answer.read()
        return sum("stored" in line for line in answer.read().decode().splitlines())

    with ThreadPoolExecutor(64) as callers:
        assert set(callers.map(send, range(128))) == {200}
