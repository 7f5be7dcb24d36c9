"""Callers that do not read their responses, against a node under a real memory limit."""

from __future__ import annotations

import os
import shlex
import socket
import struct
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from calls import TIMEOUT_SECONDS, ask, wait_until
from cluster import Cluster, Node, binary

pytestmark = pytest.mark.long

LIMIT_BYTES = 600 << 20
KEY = "/v1/buckets/b/keys/a"
VALUE = b"x" * (1 << 20)
GETS = b'{"op":"get","bucket":"b","key":"a"}\n' * 800
WATCH = "/v1/buckets/b/changes?timeout=1h"


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    # Set before the node starts: without a limit its allocator reserves more than this at once.
    limited = tmp_path / "quorate"
    limited.write_text(f'#!/bin/sh\nulimit -d {LIMIT_BYTES >> 10} && exec {shlex.quote(str(binary()))} "$@"\n')
    limited.chmod(0o755)
    with Cluster(nodes=1, settings={"cache_bytes": "16MiB"}, program=limited) as cluster:
        node = cluster.nodes[0]
        assert ask(node, "PUT", KEY, VALUE).status == 204
        yield node


def http1(method: str, path: str, count: int, body: bytes = b"") -> bytes:
    return (
        f"{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body
    ) * count


def http2(method: str, path: str, count: int, body: bytes = b"") -> bytes:
    """Requests of a client that never opens its flow control window."""

    def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
        return struct.pack(">I", len(payload))[1:] + struct.pack(">BBI", kind, flags, stream) + payload

    data, headers, settings, end_stream, end_headers = 0, 1, 4, 1, 4
    fields = {":method": method, ":scheme": "http", ":authority": "localhost", ":path": path}
    block = b"".join(
        bytes([0, len(name), *name.encode(), len(value), *value.encode()]) for name, value in fields.items()
    )
    frames = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", frame(settings, 0, 0, b"")]
    for stream in range(1, 2 * count, 2):
        frames.append(frame(headers, end_headers, stream, block))
        frames += [frame(data, 0, stream, body[at : at + 16_000]) for at in range(0, len(body), 16_000)]
        frames.append(frame(data, end_stream, stream, b""))
    return b"".join(frames)


def stall(stack: ExitStack, node: Node, requests: bytes) -> None:
    connection = stack.enter_context(socket.socket())
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
    connection.settimeout(TIMEOUT_SECONDS)
    connection.connect(("127.0.0.1", node.http_port))
    connection.sendall(requests)


@pytest.mark.parametrize("encode", [http1, http2])
@pytest.mark.parametrize(("method", "path", "count"), [("GET", KEY, 200), ("POST", "/v1/batch", 1), ("GET", WATCH, 4)])
def test_unread_responses_neither_end_the_node_nor_starve_other_callers(
    node: Node, encode: Callable[[str, str, int, bytes], bytes], method: str, path: str, count: int
) -> None:
    with ExitStack() as stack:
        for _ in range(8):
            stall(stack, node, encode(method, path, count, GETS if method == "POST" else b""))
        for number in range(150):
            assert ask(node, "PUT", f"{KEY}?timeout=60s", b"%06d" % number + VALUE[6:]).status == 204
        assert len(ask(node, "GET", f"{KEY}?timeout=60s").body) == len(VALUE)


def test_watches_over_http2_are_limited_for_the_node_and_lock_nothing_else_out() -> None:
    with Cluster(nodes=1, settings={"admission.connections_max": 128}) as cluster:
        node = cluster.nodes[0]

        def status(path: str) -> str:
            curl = ["curl", "--noproxy", "*", "--http2-prior-knowledge", "-so", os.devnull, "-w", "%{http_code}"]
            return subprocess.check_output([*curl, f"http://{node.http_address}{path}"], text=True)

        brief = "/v1/buckets/b/changes?timeout=1ms"
        with ExitStack() as stack:

            def is_full() -> bool:
                stall(stack, node, http2("GET", WATCH, 100))
                return status(brief) == "429"

            wait_until(is_full)
            assert [status(path) for path in (KEY, "/health/ready")] == ["404", "200"]
        wait_until(lambda: status(brief) == "200")


def test_a_reader_gets_all_of_a_batch_that_is_larger_than_the_budget(node: Node) -> None:
    lines = ask(node, "POST", "/v1/batch?timeout=60s", b"".join(GETS.splitlines(keepends=True)[:100])).body.splitlines()
    assert [len(line) > len(VALUE) for line in lines] == [True] * 100
