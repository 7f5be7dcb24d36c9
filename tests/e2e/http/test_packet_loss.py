"""A write that packet loss has delayed until its client gave up does not undo later writes."""

import shutil
import socket
import ssl
import struct
import subprocess
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path

import pytest
from cluster import WAIT_SECONDS, Cluster
from isolation import isolated
from region_clusters import wait_for

KEYS = "/v1/buckets/b/keys"
DATA, HEADERS, RESET, SETTINGS = 0, 1, 3, 4
END_STREAM, END_HEADERS, CANCEL = 1, 4, 8

pytestmark = pytest.mark.skipif(not shutil.which("nft"), reason="nft is not installed (Debian: nftables)")


def frame(kind: int, flags: int = 0, stream: int = 0, payload: bytes = b"") -> bytes:
    return struct.pack(">IBBI", len(payload), kind, flags, stream)[1:] + payload


def http1_put(key: str) -> bytes:
    return f"PUT {KEYS}/{key} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 3\r\n\r\nold".encode()


def http2_put(key: str) -> bytes:
    fields = {":method": "PUT", ":scheme": "http", ":authority": "localhost", ":path": f"{KEYS}/{key}"}
    block = "".join(f"\0{len(name):c}{name}{len(value):c}{value}" for name, value in fields.items()).encode()
    return frame(HEADERS, END_HEADERS, 1, block) + frame(DATA, END_STREAM, 1, b"old")


def nft(command: str) -> None:
    subprocess.run(["nft", command], check=True)


def has_unacknowledged_data(ports: list[int]) -> bool:
    rows = [line.split() for line in Path("/proc/self/net/tcp").read_text().splitlines()[1:]]
    return any(int(row[1][-4:], 16) in ports and int(row[4].partition(":")[0], 16) for row in rows)


@pytest.mark.parametrize("tls", [False, True])
@isolated
def test_a_write_whose_client_gave_up_is_dropped(*, tls: bool) -> None:
    with Cluster(1, tls=tls) as cluster:
        [node] = cluster.nodes
        context = ssl.create_default_context(cafile=cluster.folder / "ca.crt") if tls else None

        def connect(*, is_http2: bool) -> socket.socket:
            connection = socket.create_connection(("127.0.0.1", node.http_port), WAIT_SECONDS)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection = context.wrap_socket(connection, server_hostname="127.0.0.1") if context else connection
            preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS)
            connection.sendall(preface if is_http2 else b"HEAD /health/live HTTP/1.1\r\nHost: localhost\r\n\r\n")
            time.sleep(0.2)
            # Closing a socket that has unread input would discard the request.
            assert connection.recv(1 << 16)
            return connection

        def call(method: str, key: str, body: bytes | None = None) -> bytes:
            address = node.http_address
            with closing(HTTPSConnection(address, context=context) if tls else HTTPConnection(address)) as connection:
                connection.request(method, f"{KEYS}/{key}?timeout=30s", body)
                return connection.getresponse().read()

        clients = {key: connect(is_http2="2" in key) for key in ("closed1", "closed2", "reset2", "open1", "open2")}
        ports = [client.getsockname()[1] for client in clients.values()]
        nft("add table ip loss; add chain ip loss input { type filter hook input priority 0; }")
        nft(f"add rule ip loss input tcp sport {{ {', '.join(map(str, ports))} }} drop")
        for key, client in clients.items():
            client.sendall(http2_put(key) if "2" in key else http1_put(key))
        time.sleep(0.5)
        clients["closed1"].close()
        clients["closed2"].close()
        clients["reset2"].sendall(frame(RESET, 0, 1, struct.pack(">I", CANCEL)))
        for key in clients:
            call("PUT", key, b"new")
        nft("delete table ip loss")

        # The clients that still wait show that delayed requests do arrive.
        wait_for(lambda: not has_unacknowledged_data(ports) and call("GET", "open1") == call("GET", "open2") == b"old")
        time.sleep(0.5)
        assert [call("GET", key) for key in ("closed1", "closed2", "reset2")] == [b"new"] * 3
        for client in clients.values():
            client.close()
