"""Late writes are refused, and other writes are not (docs/reference/http.md, "Late writes")."""

import json
import re
import socket
import ssl
import struct
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from email.utils import formatdate
from http.client import HTTPResponse
from socketserver import BaseRequestHandler, ThreadingTCPServer
from threading import Event, Thread

import pytest
from calls import TIMEOUT_SECONDS, ask, wait_until
from cluster import Cluster, Node
from haproxy import HAProxy

import quorate

DEADLINE = "Quorate-Deadline"
KEYS = "/v1/buckets/b/keys"
SETTINGS = {"buckets.strong.conflict_rule": "strong"}

# Each path ends where another query parameter can follow.
WRITES = [
    *[
        (method, f"/v1/buckets/{bucket}/{path}", body)
        for bucket in ("b", "strong")
        for method, path, body in [
            ("PUT", "keys/k?", b"2"),
            ("POST", "touch/k?ttl=9h&", b""),
            ("POST", "expire/k?ttl=1m&", b""),
            ("DELETE", "keys/k?", b""),
        ]
    ],
    ("POST", "/v1/buckets/strong/increment/k?", b""),
    ("POST", "/v1/buckets/b/counters/counter?", b'{"add":1}'),
    ("DELETE", "/v1/buckets/b/counters/counter?", b""),
    ("POST", "/v1/buckets/b/sets/set?", b'{"add":["a"]}'),
    ("POST", "/v1/buckets/b/maps/map?", b'{"put":{"a":1}}'),
    ("PUT", "/v1/buckets/b/groups/g/keys/k?", b"2"),
    ("POST", "/v1/buckets/b/groups/g/trim?keep_last=0&", b""),
    ("POST", "/v1/buckets/b/groups/g/clear?", b""),
    ("POST", "/v1/buckets/b/groups/r/ranking/clear?", b""),
    ("POST", "/v1/batch?", b'{"op":"put","bucket":"b","key":"k","value":"2"}'),
]


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    with Cluster(1, SETTINGS) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def keys(node: Node) -> list[str]:
    """The paths of the keys that `WRITES` change. The first three have values."""
    names = (
        "b/keys/k",
        "strong/keys/k",
        "b/groups/g/keys/k",
        "b/keys/counter",
        "b/keys/set",
        "b/keys/map",
    )
    paths = [f"/v1/buckets/{name}?timeout=30s" for name in names]
    for path in paths[:3]:
        assert ask(node, "PUT", f"{path}&ttl=1h", b"1").status == 204
    return paths


@pytest.fixture
def unchanged(node: Node, keys: list[str]) -> Iterator[None]:
    def state() -> object:
        return [(it.body, it.headers["Quorate-Expires"]) for it in (ask(node, "GET", path) for path in keys)]

    before = state()
    yield
    assert state() == before


def request(
    method: str,
    path: str,
    body: bytes = b"",
    headers: Mapping[str, object] | None = None,
) -> bytes:
    fields = {"Host": "localhost", "Content-Length": len(body), **(headers or {})}
    lines = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
    return f"{method} {path} HTTP/1.1\r\n{lines}\r\n".encode() + body


def send(port: int, data: bytes = b"") -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS)
    connection.sendall(data)
    return connection


def status(connection: socket.socket) -> int:
    with HTTPResponse(connection) as response:
        response.begin()
        body = response.read()
    assert response.status != 408 or not json.loads(body)["maybe_applied"]
    return response.status


def last_status(connection: socket.socket) -> int:
    with connection:
        return status(connection)


def pooled(connection: socket.socket) -> socket.socket:
    connection.sendall(request("GET", "/health/live"))
    assert status(connection) == 200
    return connection


@pytest.mark.usefixtures("unchanged")
def test_every_route_refuses_a_past_or_malformed_deadline(node: Node) -> None:
    before = node.metric("http_late_writes_total")
    for write in [*WRITES, ("DELETE", "/v1/buckets/b?confirm=b", b"")]:
        assert ask(node, *write, {DEADLINE: str(time.time() - 1)}).status == 408, write
        assert ask(node, *write, {DEADLINE: "soon"}).status == 400, write
    assert node.metric("http_late_writes_total") == before + len(WRITES) + 1


@pytest.mark.usefixtures("keys")
def test_every_route_serves_a_half_closing_client_in_time(node: Node) -> None:
    for method, path, body in WRITES:
        headers = {DEADLINE: time.time() + 60}
        connection = send(node.http_port, request(method, f"{path}timeout=30s", body, headers))
        connection.shutdown(socket.SHUT_WR)
        assert last_status(connection) in (200, 204), path


@pytest.mark.usefixtures("keys")
def test_reads_ignore_the_deadline(node: Node) -> None:
    past = {DEADLINE: str(time.time() - 60)}
    assert ask(node, "GET", f"{KEYS}/k", None, past).body == b"1"
    assert "error" not in json.loads(ask(node, "POST", "/v1/batch", b'{"op":"get","key":"k"}', past).body)


def test_spellings_of_the_deadline(node: Node) -> None:
    def put(deadline: object) -> int:
        return ask(node, "PUT", f"{KEYS}/spelled?timeout=30s", b"v", {DEADLINE: str(deadline)}).status

    for at, expected in [(time.time() + 600, 204), (time.time() - 5, 408)]:
        iso, date = (
            datetime.fromtimestamp(at, UTC).isoformat(),
            formatdate(at, usegmt=True),
        )
        numbers = [
            at,
            int(at),
            int(at * 1000),
            f"@{int(at)}",
            f"{at + 900}, {date}, {at + 900}",
        ]
        for text in [
            *numbers,
            iso,
            iso.replace("+00:00", "Z"),
            f'"{iso}"',
            date,
            formatdate(at),
        ]:
            assert put(text) == expected, text
    assert put("9999-12-31T23:59:59Z") == 204
    for text in (
        "",
        "2",
        "2s",
        "-1",
        "nan",
        "inf",
        "1e30",
        "2030-01-31T12:00:00",
        "é",
        f"{time.time()}, soon",
    ):
        assert put(text) == 400, text


def test_a_slow_body_counts_against_the_deadline_but_not_the_timeout(
    node: Node,
) -> None:
    requests = [request("PUT", f"{KEYS}/slow", b"ab", headers) for headers in ({DEADLINE: time.time() + 1}, {})]
    connections = [send(node.http_port, data[:-1]) for data in requests]
    time.sleep(2.2)
    for connection in connections:
        connection.sendall(b"b")
    assert list(map(last_status, connections)) == [408, 204]


@pytest.mark.usefixtures("unchanged")
def test_every_route_refuses_a_client_that_has_closed_its_side_without_a_deadline(node: Node) -> None:
    for method, path, body in WRITES:
        connection = send(node.http_port)
        # The request leaves together with the FIN.
        connection.sendall(request(method, f"{path}timeout=30s", body), socket.MSG_MORE)
        connection.shutdown(socket.SHUT_WR)
        assert last_status(connection) == 408, path


@pytest.mark.usefixtures("unchanged")
def test_writes_that_outwait_their_timeout_in_a_stall_are_refused(node: Node) -> None:
    requests = [request(method, f"{path}timeout=1s", body) for method, path, body in WRITES]
    requests.append(request("PUT", f"{KEYS}/k?timeout=1s", b"2", {"Quorate-Session": ""}))
    requests.append(request("PUT", f"{KEYS}/k", b"2"))
    connections = [pooled(send(node.http_port)) for _ in requests]
    started = send(node.http_port, requests[0][:-1])
    with ThreadPoolExecutor() as pool, node.frozen():
        for connection, data in zip(connections, requests, strict=True):
            connection.sendall(data)
        connections += [send(node.http_port, data) for data in requests]
        started.sendall(requests[0][-1:])
        large = pool.submit(
            send,
            node.http_port,
            request("PUT", f"{KEYS}/k?timeout=1s", bytes(1_000_000)),
        )
        time.sleep(2.3)
    connections += [started, large.result()]
    assert list(map(last_status, connections)) == [408] * len(connections)


def test_a_stall_refuses_no_write_that_has_time_left(node: Node) -> None:
    data = request("PUT", f"{KEYS}/fresh?timeout=3s", b"v")
    during, after, retrying = (pooled(send(node.http_port)) for _ in range(3))
    with node.frozen():
        retrying.sendall(data)
        patient, queued = (
            send(node.http_port, data.replace(b"=3s", b"=30s")),
            send(node.http_port),
        )
        time.sleep(3.3)
        during.sendall(data)
        queued.sendall(data)
    after.sendall(data)
    new = send(node.http_port, data)
    assert status(retrying) == 408
    retrying.sendall(data)
    assert list(map(last_status, [patient, during, queued, after, new, retrying])) == [204] * 6


def test_a_fresh_write_does_not_inherit_the_age_of_the_request_before_it() -> None:
    with Cluster(2) as cluster:
        first, second = cluster.nodes
        assert ask(first, "PUT", f"{KEYS}/k?level=all&timeout=30s", b"1").status == 204
        with second.frozen(), send(first.http_port) as connection, connection.makefile("rb") as responses:
            # The node does not read from the connection again until this request has timed out.
            connection.sendall(request("GET", f"{KEYS}/k?level=all&timeout=3s"))
            time.sleep(1)
            with first.frozen():
                time.sleep(5.3)
                connection.sendall(request("PUT", f"{KEYS}/k2?level=one&timeout=5s", b"2", {"Connection": "close"}))
            assert re.findall(rb"HTTP/1.1 (\d+)", responses.read())[1:] == [b"204"]


@pytest.mark.usefixtures("unchanged")
def test_a_fresh_pipelined_request_does_not_hide_the_age_of_earlier_ones(
    node: Node,
) -> None:
    with (
        pooled(send(node.http_port)) as connection,
        connection.makefile("rb") as responses,
    ):
        with node.frozen():
            connection.sendall(request("PUT", f"{KEYS}/k?timeout=1s", bytes(500)) * 50)
            time.sleep(1.3)
            connection.sendall(request("GET", f"{KEYS}/k", headers={"Connection": "close"}))
        assert re.findall(rb"HTTP/1.1 (\d+)", responses.read()) == [b"408"] * 50 + [b"200"]


@pytest.mark.usefixtures("unchanged")
def test_an_http2_ping_does_not_hide_the_age_of_a_write(node: Node) -> None:
    headers, settings, ping, end_stream_and_headers = 1, 4, 6, 5

    def frame(kind: int, flags: int = 0, stream: int = 0, payload: bytes = b"") -> bytes:
        return struct.pack(">IBBI", len(payload), kind, flags, stream)[1:] + payload

    fields = {
        ":method": "DELETE",
        ":scheme": "http",
        ":authority": "localhost",
        ":path": f"{KEYS}/k?timeout=1s",
    }
    block = "".join(f"\0{len(name):c}{name}{len(value):c}{value}" for name, value in fields.items()).encode()
    before = node.metric("http_late_writes_total")
    with send(node.http_port, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(settings)) as connection:
        assert connection.recv(4096)
        with node.frozen():
            connection.sendall(frame(headers, end_stream_and_headers, 1, block))
            time.sleep(1.3)
            connection.sendall(frame(ping, payload=bytes(8)))
        wait_until(lambda: node.metric("http_late_writes_total") > before)


def test_a_stall_stops_a_batch_that_has_started(node: Node) -> None:
    lines = (json.dumps({"op": "put", "bucket": "batch", "key": str(at), "value": "v"}) for at in range(10_000))
    data = request("POST", "/v1/batch?timeout=2s", "\n".join(lines).encode())
    with send(node.http_port, data) as connection, HTTPResponse(connection) as response:
        response.begin()
        with node.frozen():
            time.sleep(2.3)
        results = list(map(json.loads, response))
    assert (len(results), results[-1]["error"]["status"]) == (10_000, 408)
    assert ask(node, "GET", "/v1/buckets/batch/keys/9999?timeout=30s").status == 404


def test_a_write_that_waits_for_a_tls_handshake_is_late_too() -> None:
    with Cluster(1, tls=True) as cluster, ThreadPoolExecutor() as pool:
        [node], context = cluster.nodes, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(cluster.folder / "ca.crt")

        def encrypted(connection: socket.socket) -> socket.socket:
            return context.wrap_socket(connection, server_hostname="127.0.0.1")

        data = request("PUT", f"{KEYS}/k?timeout=3s", b"v")
        old, fresh = (pooled(encrypted(send(node.http_port))) for _ in range(2))
        with node.frozen():
            old.sendall(data)
            handshake = pool.submit(encrypted, send(node.http_port))
            time.sleep(3.3)
            fresh.sendall(data)
        new = handshake.result()
        new.sendall(data)
        assert [last_status(old), status(new), last_status(fresh)] == [408, 408, 204]
        new.sendall(data)
        assert last_status(new) == 204


def test_a_write_in_flight_is_not_retried_after_its_deadline() -> None:
    with (
        Cluster(3, SETTINGS) as cluster,
        quorate.connect(cluster.endpoints, level="quorum", timeout=60) as db,
    ):
        first, second, third = cluster.nodes
        buckets = [db.bucket("b"), db.bucket("strong")]
        keys = [next(str(at) for at in range(999) if it.explain(str(at)).owners[0].name == "n1") for it in buckets]
        connections = []
        with second.frozen(), third.frozen():
            for bucket, key in zip(buckets, keys, strict=True):
                path = f"/v1/buckets/{bucket.name}/keys/{key}?level=quorum&timeout=10m"
                connections.append(
                    send(
                        first.http_port,
                        request("PUT", path, b"old", {DEADLINE: time.time() + 1}),
                    )
                )
            statuses = list(map(last_status, connections))
        for bucket, key, found in zip(buckets, keys, statuses, strict=True):
            assert found == 504 or (found == 408 and not bucket.get(key))


@pytest.mark.usefixtures("unchanged")
def test_the_manuals_proxy_protects_writes_that_are_delayed_behind_it(
    node: Node,
) -> None:
    class LossyLink(BaseRequestHandler):
        """Delivers deletes late, as TCP does after packet loss."""

        def handle(self) -> None:
            with (
                suppress(OSError),
                send(node.http_port) as upstream,
                upstream.makefile("rb") as response,
            ):
                data = self.request.recv(1 << 16)
                time.sleep(2.3 if data.startswith(b"DELETE") else 0)
                upstream.sendall(data.replace(b"\r\n", b"\r\nConnection: close\r\n", 1))
                self.request.sendall(response.read() if data else b"")

    with ThreadingTCPServer(("127.0.0.1", 0), LossyLink) as link:
        Thread(target=link.serve_forever, daemon=True).start()
        try:
            with HAProxy([f"127.0.0.1:{link.server_address[1]}"]) as proxy:
                paths = (
                    "k",
                    "k?timeout=1s",
                    "k?timeout=500ms",
                    "other?timeout=30s",
                    "other?timeout=30000ms",
                )
                connections = [send(proxy.port, request("DELETE", f"{KEYS}/{path}")) for path in paths]
                assert list(map(last_status, connections)) == [408, 408, 408, 204, 204]
        finally:
            link.shutdown()


@pytest.mark.long
def test_a_strong_write_that_a_frozen_node_was_about_to_forward_is_not_applied_later() -> None:
    def write_until_frozen(path: str) -> None:
        # Like a proxy, it keeps its connection open.
        connection = connections.enter_context(send(int(gateway.http_address.rpartition(":")[2])))
        connection.settimeout(1.5)
        with suppress(OSError):
            while not is_frozen.is_set():
                connection.sendall(request("PUT", f"{path}1s", b"old", {DEADLINE: time.time() + 1}))
                status(connection)

    with (
        Cluster(3, SETTINGS) as cluster,
        ThreadPoolExecutor(24) as pool,
        ExitStack() as connections,
    ):
        gateway, _, other = cluster.nodes
        for freeze in range(8):
            paths, is_frozen = (
                [f"/v1/buckets/strong/keys/{freeze}-{key}?timeout=" for key in range(24)],
                Event(),
            )
            writers = pool.map(write_until_frozen, paths)
            time.sleep(0.7)
            with gateway.frozen():
                is_frozen.set()
                list(writers)
                assert {ask(other, "PUT", f"{path}20s", b"new").status for path in paths} == {204}
            time.sleep(1.5)
            assert {ask(other, "GET", f"{path}20s").body for path in paths} == {b"new"}
