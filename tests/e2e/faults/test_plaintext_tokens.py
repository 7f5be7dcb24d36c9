"""Off loopback, a client sends its token without TLS only if its URL has `insecure=true`."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from socketserver import BaseRequestHandler, ThreadingTCPServer
from threading import Thread

import pytest
from cluster import Cluster, Node, binary, free_port
from isolation import isolated

import quorate

# It exists only in the test's network namespace.
HOST = "192.0.2.1"
TOKEN = "ann.0123456789abcdef0123456789abcdef"


@contextmanager
def relay(port: int, node: Node) -> Iterator[bytearray]:
    """Stands for the network between clients and a node, and collects what crosses it."""
    seen = bytearray()

    def copy(source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(1 << 16):
                seen.extend(data)
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)

    class Connection(BaseRequestHandler):
        def handle(self) -> None:
            with suppress(OSError), socket.create_connection(("127.0.0.1", node.port)) as upstream:
                Thread(target=copy, args=(upstream, self.request), daemon=True).start()
                copy(self.request, upstream)

    subprocess.run(["ip", "address", "replace", f"{HOST}/32", "dev", "lo"], check=True)
    with ThreadingTCPServer((HOST, port), Connection) as server:
        server.daemon_threads = True
        Thread(target=server.serve_forever, daemon=True).start()
        yield seen
        server.shutdown()


@isolated
def test_an_endpoint_off_loopback_gets_the_token_only_if_the_url_allows_it() -> None:
    port = free_port()
    url = f"quorate://{TOKEN}@{HOST}:{port}"
    with Cluster(1) as cluster, relay(port, cluster.nodes[0]) as seen:
        for refused in (url, f"{url}?insecure=false"):
            with pytest.raises(quorate.QuorateError, match="insecure=true") as error:
                quorate.connect(refused)
            assert error.value.code == "unauthenticated"
        command = subprocess.run([binary(), "status", "--endpoints", url], capture_output=True, text=True, check=False)
        assert command.returncode != 0
        assert "insecure=true" in command.stderr
        quorate.connect(f"{HOST}:{port}").close()
        assert TOKEN.encode() not in seen
        quorate.connect(f"{url}?insecure=true").close()
        assert TOKEN.encode() in seen


@isolated
def test_an_address_from_the_ring_does_not_get_the_token() -> None:
    port, cluster = free_port(), Cluster(2, {"insecure": True})
    first, second = cluster.nodes
    for node in cluster.nodes:
        node.settings["cluster.members"] = [
            {"name": "n1", "address": first.address},
            {"name": "n2", "address": f"{HOST}:{port}"},
        ]
    with relay(port, second) as seen, cluster, quorate.connect(first.address, token=TOKEN, timeout=60) as db:
        for key in range(20):
            db.put(str(key), "v")
        assert seen
        assert TOKEN.encode() not in seen
