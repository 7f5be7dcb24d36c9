"""A slow name server cuts off no node or client, and errors say when a lookup was the cause."""

import socket
import struct
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingUDPServer
from threading import Thread
from time import sleep

import pytest
from cluster import Cluster, binary
from isolation import isolated
from region_clusters import wait_for

import quorate

SLOW_SECONDS = 5
QUERY_BYTES_BEFORE_NAME, NO_SUCH_NAME = 12, 3


class NameServer(ThreadingUDPServer):
    """Every name is 127.0.0.1, unless it starts with `missing`."""

    daemon_threads = True
    delay_seconds = 0
    missing = b"nowhere"


class Query(BaseRequestHandler):
    server: NameServer

    def handle(self) -> None:
        query, reply_socket = self.request
        question = query[QUERY_BYTES_BEFORE_NAME : query.index(0, QUERY_BYTES_BEFORE_NAME) + 5]
        code = NO_SUCH_NAME if question[1:].startswith(self.server.missing) else 0
        has_address = not code and question.endswith(b"\0\1\0\1")
        record = b"\xc0\x0c\0\1\0\1\0\0\0\5\0\4" + socket.inet_aton("127.0.0.1") if has_address else b""
        header = query[:2] + struct.pack(">5H", 0x8180 | code, 1, has_address, 0, 0)
        sleep(self.server.delay_seconds)
        with suppress(OSError):
            reply_socket.sendto(header + question + record, self.client_address)


@contextmanager
def named_cluster(folder: Path) -> Iterator[tuple[Cluster, NameServer]]:
    """Three nodes that the ring lists by name."""
    settings = folder / "resolv.conf"
    settings.write_text("nameserver 127.0.0.1\noptions timeout:20\n")
    subprocess.run(["mount", "--bind", settings, "/etc/resolv.conf"], check=True)
    with NameServer(("127.0.0.1", 53), Query) as names:
        Thread(target=names.serve_forever, daemon=True).start()
        cluster = Cluster(3)
        members = [{"name": node.name, "address": f"{node.name}.db.test:{node.port}"} for node in cluster.nodes]
        for node in cluster.nodes:
            node.settings["cluster.members"] = members
        with cluster:
            yield cluster, names
        names.shutdown()


@isolated
def test_a_restarted_node_and_a_new_client_wait_for_slow_lookups(tmp_path: Path) -> None:
    with named_cluster(tmp_path) as (cluster, names):
        restarted = cluster.nodes[1]
        names.delay_seconds = SLOW_SECONDS
        restarted.start()
        restarted.wait()
        restarted.wait_for_peers(2)
        assert "DNS lookup of n1.db.test has not been answered" in restarted.log()

        # The ring's names differ from the endpoint's, so they are looked up after it.
        endpoint = f"seed.db.test:{restarted.port}"
        with quorate.connect(endpoint) as db:
            db.put("k", "v", level="all")
            assert [found.value for found in db.scan(values=True)] == [b"v"]
        with quorate.connect(endpoint, lazy=True) as db, pytest.raises(quorate.QuorateError, match="lookup of seed"):
            db.get("k")


@isolated
def test_errors_logs_and_status_name_a_failed_lookup(tmp_path: Path) -> None:
    with named_cluster(tmp_path) as (cluster, names):
        with pytest.raises(quorate.QuorateError, match=r"DNS lookup of nowhere\.db\.test failed"):
            quorate.connect("nowhere.db.test")

        first, cause = cluster.nodes[0], "DNS lookup of n3.db.test failed"
        names.missing = b"n3"
        first.start()
        first.wait()
        wait_for(lambda: cause in first.log())
        status = [binary(), "status", "--endpoints", cluster.endpoints]
        wait_for(lambda: cause in subprocess.run(status, capture_output=True, text=True, check=False).stdout)
