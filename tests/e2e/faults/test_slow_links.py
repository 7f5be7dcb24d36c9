"""Timeouts grow after failures, so that a layout arrives even if it always takes longer than the first attempt may."""

import socket
import subprocess
import time
from contextlib import contextmanager, suppress
from socketserver import ThreadingTCPServer
from threading import Thread

import pytest
from cluster import WAIT_SECONDS, Cluster, binary

import quorate


@contextmanager
def relay(node, delay):
    """Yields an address that leads to `node`, and holds each reply for `delay()` seconds."""

    def copy(source, target, seconds):
        with suppress(OSError):
            while data := source.recv(1 << 20):
                time.sleep(seconds())
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)

    def serve(near, *_):
        with suppress(OSError), socket.create_connection(("127.0.0.1", node.port)) as far:
            Thread(target=copy, args=(near, far, lambda: 0), daemon=True).start()
            copy(far, near, delay)

    with ThreadingTCPServer(("127.0.0.1", 0), serve) as server:
        server.daemon_threads = True
        Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()


@pytest.mark.long
def test_a_new_node_gets_the_layout_from_a_slow_seed():
    # It needs at least two replies, and its first attempt has five seconds.
    with Cluster(1) as cluster, relay(cluster.nodes[0], lambda: 2.6) as address:
        node = cluster.add_node("--join", address)
        node.wait_for_log(" serving ")


@pytest.mark.long
def test_a_client_gets_a_layout_that_takes_longer_than_its_timeout():
    cluster, delay = Cluster(1), 0
    (node,) = cluster.nodes
    with relay(node, lambda: delay) as address:
        node.settings["cluster.members"][0]["address"] = node.settings["join.address"] = address
        with cluster, quorate.connect(address, timeout=1, attempt_timeout=60, connect_timeout=60) as db:
            db.get("k", timeout=WAIT_SECONDS)
            before = db.stats()
            change = ["bucket", "set", "b", "--conflict-rule", "lww", "--yes"]
            subprocess.run([binary(), *change], env={"QUORATE_ENDPOINTS": address}, check=True)
            delay = 1.2
            for _ in range(30):
                db.get("k", timeout=WAIT_SECONDS)
                if db.stats().epoch > before.epoch:
                    break
            else:
                pytest.fail("the client kept its old layout")
