"""The manual's HAProxy configuration retries reads, but never repeats a write that a node has received."""

from collections.abc import Iterator
from contextlib import closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest
from cluster import WAIT_SECONDS
from haproxy import HAProxy


@pytest.fixture
def dying_node() -> Iterator[tuple[str, list[str]]]:
    """The address of a node that is ready but responds to nothing else, and the methods that it has received."""
    received: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        def respond(self) -> None:
            if self.path == "/health/ready":
                self.send_response_only(200)
                self.end_headers()
            else:
                received.append(self.command)

        do_GET = do_PUT = do_POST = do_DELETE = respond

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        yield f"127.0.0.1:{server.server_address[1]}", received
        server.shutdown()


def test_only_reads_are_sent_again(dying_node: tuple[str, list[str]]) -> None:
    address, received = dying_node
    with HAProxy([address, address]) as proxy:
        for method in ("POST", "PUT", "DELETE", "GET"):
            with closing(HTTPConnection(proxy.address, timeout=WAIT_SECONDS)) as connection, suppress(ConnectionError):
                connection.request(method, "/v1/buckets/b/counters/k")
                assert connection.getresponse().status == 502
    assert received == ["POST", "PUT", "DELETE", *["GET"] * 4]
