"""HTTP as RFC 9110 and RFC 9112 define it, and as proxies expect it."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator

import pytest
from calls import TIMEOUT_SECONDS, ask, command, wait_until
from cluster import Cluster, Node

KEYS = "/v1/buckets/b/keys"
STRONG = "/v1/buckets/strong/keys"


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    with Cluster(nodes=1, settings={"admission.connections_max": 128}) as cluster:
        command(cluster.nodes[0], "bucket", "create", "strong", "--conflict-rule", "strong")
        yield cluster.nodes[0]


def connect(node: Node) -> socket.socket:
    return socket.create_connection(("127.0.0.1", node.http_port), TIMEOUT_SECONDS)


def head(method: str, key: str, more: str = "") -> bytes:
    return f"{method} {KEYS}/{key} HTTP/1.1\r\nHost: localhost\r\n{more}\r\n".encode()


# A client that half-closes needs a deadline.
PUT = head("PUT", "a", "Content-Length: 1\r\nQuorate-Deadline: 2100-01-01T00:00:00Z\r\n")
REQUESTS = {
    "empty line after the body": (PUT + b"v\r\n", 204),
    "start of the next request": (PUT + b"vGET /", 204),
    "space in the key": (head("GET", "a b"), 400),
    "long key": (head("GET", "k" * 70_000), 414),
    "many headers": (head("GET", "a", "X: 1\r\n" * 150), 431),
    "long head": (head("GET", "a", f"X: {'x' * 1_000_000}\r\n"), 431),
    "unknown coding": (head("PUT", "a", "Transfer-Encoding: gzip, chunked\r\n") + b"0\r\n\r\n", 501),
}


@pytest.mark.parametrize("half_close", [False, True])
@pytest.mark.parametrize("name", REQUESTS)
def test_every_request_is_answered(node: Node, name: str, half_close: bool) -> None:
    request, status = REQUESTS[name]
    with connect(node) as connection:
        connection.sendall(request)
        if half_close:
            connection.shutdown(socket.SHUT_WR)
        assert connection.recv(12) == b"HTTP/1.1 %d" % status


def test_a_partial_put_is_refused(node: Node) -> None:
    ask(node, "PUT", f"{KEYS}/whole", b"0123456789")
    assert ask(node, "PUT", f"{KEYS}/whole", b"789", {"Content-Range": "bytes 7-9/10"}).status == 400
    assert ask(node, "GET", f"{KEYS}/whole").body == b"0123456789"


def test_a_change_is_refused_if_a_part_of_the_request_would_be_ignored(node: Node) -> None:
    bucket, part = "/v1/buckets/parts", b'{"remove":["ann"]}'
    ask(node, "POST", f"{bucket}/sets/k", b'{"add":["ann","bob"]}')
    for path in (f"{bucket}/sets/k", f"{bucket}/keys/k", f"{bucket}?confirm=parts", "/v1/ring/changes"):
        assert ask(node, "DELETE", path, part).status == 400, path
        assert ask(node, "DELETE", path, b"1\r\nx\r\n0\r\n\r\n", {"Transfer-Encoding": "chunked"}).status == 400, path
    assert ask(node, "DELETE", "/v1/ring/changes", b"{}").status == 200
    assert ask(node, "PUT", "/v1/autopilot/pause", b'{"paused":false}').status == 400
    assert ask(node, "DELETE", f"{bucket}/keys/k?level=all&level=one").status == 400
    assert ask(node, "PUT", f"{bucket}/keys/k", b"v", {"Quorate-Context": "AAU"}).status == 400
    line = b'{"op":"delete","bucket":"parts","key":"k"}'
    assert ask(node, "POST", "/v1/batch", line, {"If-Match": '"other"'}).status == 400
    assert json.loads(ask(node, "GET", f"{bucket}/sets/k").body) == {"set": ["ann", "bob"]}
    assert ask(node, "DELETE", f"{bucket}/sets/k", b"").status == 204


def test_an_etag_does_not_survive_expiry(node: Node) -> None:
    ask(node, "PUT", f"{KEYS}/cart", b"stays")
    ask(node, "PUT", f"{KEYS}/cart?as_sibling&ttl=1s", b"expires")
    lease = ask(node, "PUT", f"{STRONG}/lease?ttl=1s", b"lease").headers["ETag"]
    cart = ask(node, "GET", f"{KEYS}/cart")
    wait_until(lambda: ask(node, "GET", f"{STRONG}/lease").status == 404)
    assert ask(node, "PUT", f"{STRONG}/lease", b"new", {"If-Match": lease}).status == 412
    # On a slow machine the sibling has expired before the first read.
    if cart.status == 300:
        assert ask(node, "GET", f"{KEYS}/cart", headers={"If-None-Match": cart.headers["ETag"]}).status == 200
    live = ask(node, "PUT", f"{STRONG}/lease?ttl=1h", b"lease").headers["ETag"]
    assert ask(node, "PUT", f"{STRONG}/lease", b"renewed", {"If-Match": live}).status == 204


def test_if_match_takes_lists_and_compares_strongly(node: Node) -> None:
    key = f"{STRONG}/listed"
    foreign, old, current = (ask(node, "PUT", path, b"v").headers["ETag"] for path in (f"{STRONG}/other", key, key))
    for method, done in (("GET", 200), ("PUT", 204)):
        for wrong in (f"W/{current}", f'"x", {foreign}, {old}'):
            assert ask(node, method, key, headers={"If-Match": wrong}).status == 412
        assert ask(node, method, key, headers={"If-Match": f'"x", {foreign}, {old}, {current}'}).status == done


def test_head_has_the_length_of_get(node: Node) -> None:
    key, accept = f"{KEYS}/sized", {"Accept": "application/json, text/plain, */*"}
    ask(node, "PUT", key, b"a" * 100)
    assert json.loads(ask(node, "GET", key, headers=accept).body)["found"]
    assert int(ask(node, "HEAD", key, headers=accept).headers["Content-Length"]) == len(
        ask(node, "GET", key, headers=accept).body
    )
    ask(node, "PUT", f"{key}?as_sibling", b"b" * 100)
    assert int(ask(node, "HEAD", key).headers["Content-Length"]) == len(ask(node, "GET", key).body)


def test_streams_are_not_buffered_by_proxies(node: Node) -> None:
    assert ask(node, "GET", "/v1/buckets/b/changes?timeout=10ms").headers["X-Accel-Buffering"] == "no"


def test_small_chunked_uploads_take_little_memory(node: Node) -> None:
    uploads = [connect(node) for _ in range(70)]
    for number, upload in enumerate(uploads):
        upload.sendall(head("PUT", f"k{number}", "Transfer-Encoding: chunked\r\n") + b"3\r\nabc\r\n")
    assert ask(node, "PUT", f"{KEYS}/other", b"v" * 10_000).status == 204
    for upload in uploads:
        with upload:
            upload.sendall(b"0\r\n\r\n")
            assert upload.recv(12) == b"HTTP/1.1 204"


def test_refused_connections_are_counted(node: Node) -> None:
    connections = [connect(node) for _ in range(129)]
    assert connections[-1].recv(1) == b""
    for connection in connections:
        connection.close()

    def is_counted() -> bool:
        try:
            return b"quorate_connections_refused_total 0" not in ask(node, "GET", "/metrics").body
        except ConnectionError:
            return False

    wait_until(is_counted)


def test_a_dead_watch_token_is_gone() -> None:
    with Cluster(nodes=1) as cluster:
        node = cluster.nodes[0]
        token = json.loads(ask(node, "GET", "/v1/buckets/b/changes?timeout=10ms").body)["next"]
        ask(node, "PUT", f"{KEYS}/k", b"v")
        node.start()
        node.wait()
        response = ask(node, "GET", f"/v1/buckets/b/changes?since={token}")
        assert (response.status, json.loads(response.body)["code"]) == (410, "compacted")
