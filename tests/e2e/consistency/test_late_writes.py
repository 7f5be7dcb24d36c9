"""Writes that wait at a frozen or crashed node, and puts after a node's absence."""

import contextlib
import json
import signal
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import Cluster

import quorate
from quorate.testing import LocalCluster

# More than a key remembers of its overwritten writes.
OVERWRITES = 70


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(3, buckets={"latest": "lww"}) as cluster:
        yield cluster


def led_by_first_node(bucket, prefix):
    return next(key for at in range(999) if bucket.explain(key := f"{prefix}-{at}").owners[0].name == "n1")


def values(bucket, key):
    found = bucket.get(key, level="all")
    return found and [value.decode() for value in found.values]


@pytest.mark.parametrize(("fault", "level"), [("freeze", "quorum"), ("freeze", "available"), ("crash", "available")])
def test_a_first_attempt_undoes_no_later_write(cluster, fault, level):
    def write(bucket, key, first, last):
        for value in [first, *map(str, range(OVERWRITES)), last]:
            bucket.put(key, value) if value else bucket.delete(key)

    with cluster.client(level=level, timeout=60) as db, ThreadPoolExecutor(6) as pool:
        cases = [
            (bucket, led_by_first_node(bucket, f"{fault}-{level}-{first}-{last}"), first, last)
            for bucket in (db.bucket("carts"), db.bucket("latest"))
            for first, last in [("old", "new"), ("old", None), (None, "new")]
        ]
        for bucket, key, *_ in cases:
            bucket.put(key, "initial", level="all")
        cluster.pause(0) if fault == "freeze" else cluster.partition([[0], [1, 2]])
        writers = [pool.submit(write, *case) for case in cases]
        if fault == "crash":
            time.sleep(0.35)
            cluster.kill(0)
            cluster.heal()
        for writer in writers:
            writer.result()
        cluster.resume(0) if fault == "freeze" else cluster.restart(0)
        for _ in range(5):
            assert [values(bucket, key) for bucket, key, *_ in cases] == [last and [last] for *_, last in cases]
            time.sleep(0.2)


def test_a_late_touch_does_not_extend_a_later_value(cluster):
    with cluster.client(level="quorum", timeout=60) as db:
        key = led_by_first_node(db, "touched")
        db.put(key, "old", ttl=600)
        cluster.pause(0)
        assert db.touch(key, 7200)
        db.put(key, "new", ttl=2)
        cluster.resume(0)
        time.sleep(2.5)
        assert not values(db, key)


@pytest.mark.parametrize("absence", ["restart", "freeze", "cut"])
def test_sequential_puts_leave_no_sibling_after_an_absence(cluster, absence):
    keys = [f"{absence}-{at}" for at in range(100)]
    leave, come_back = {
        "restart": (cluster.stop, cluster.restart),
        "freeze": (cluster.pause, cluster.resume),
        "cut": (lambda node: cluster.partition([[1, 2], [node]]), lambda _: cluster.heal()),
    }[absence]
    with cluster.client(timeout=60) as db:
        leave(0)
        for value in ("older", "old"):
            db.put_many(dict.fromkeys(keys, value))
    come_back(0)
    # A new client does not avoid the node, and knows nothing of its absence.
    with cluster.client(timeout=60, attempt_timeout=10) as db:
        db.put_many(dict.fromkeys(keys, "new"))
        assert [values(db, key) for key in keys] == [["new"]] * len(keys)


def test_an_http_write_that_was_abandoned_at_a_frozen_node_is_dropped():
    with Cluster(3) as cluster, quorate.connect(cluster.endpoints, level="quorum", timeout=60) as db:
        node = cluster.nodes[0]
        request = b"PUT /v1/buckets/default/keys/k?level=quorum HTTP/1.1\r\n"
        request += b"Host: localhost\r\nContent-Length: 3\r\n\r\nold"
        with socket.create_connection(("127.0.0.1", node.http_port)) as connection:
            connection.sendall(request)
            assert connection.recv(4096).startswith(b"HTTP/1.1 20")
            node.process.send_signal(signal.SIGSTOP)
            time.sleep(0.6)
            connection.sendall(request)
        db.put("k", "new")
        node.process.send_signal(signal.SIGCONT)
        time.sleep(1)
        assert values(db, "k") == ["new"]


def test_an_http_batch_that_was_abandoned_at_a_frozen_node_stops():
    with Cluster(3) as cluster, quorate.connect(cluster.endpoints, level="quorum", timeout=60) as db:
        node, keys = cluster.nodes[0], [str(at) for at in range(10_000)]
        body = "\n".join(json.dumps({"op": "put", "key": key, "value": "old"}) for key in keys)
        head = f"POST /v1/batch?level=quorum HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n"
        with socket.create_connection(("127.0.0.1", node.http_port)) as connection:
            connection.sendall(f"{head}Content-Type: application/x-ndjson\r\n\r\n{body}".encode())
            assert connection.recv(4096).startswith(b"HTTP/1.1 200")
            node.process.send_signal(signal.SIGSTOP)
            time.sleep(0.6)
            connection.shutdown(socket.SHUT_WR)
            db.put(keys[-1], "new")
            node.process.send_signal(signal.SIGCONT)
            while connection.recv(1 << 20):
                pass
        assert values(db, keys[-1]) == ["new"]


def test_an_abandoned_http_batch_stops_even_if_its_end_arrives_long_after_the_freeze():
    with Cluster(3) as cluster, quorate.connect(cluster.endpoints, level="quorum", timeout=60) as db:
        node, keys = cluster.nodes[0], [str(at) for at in range(10_000)]
        body = "\n".join(json.dumps({"op": "put", "key": key, "value": "old"}) for key in keys)
        head = f"POST /v1/batch?level=quorum HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n"
        with socket.create_connection(("127.0.0.1", node.http_port)) as connection:
            connection.sendall(f"{head}Content-Type: application/x-ndjson\r\nExpect: 100-continue\r\n\r\n".encode())
            assert connection.recv(4096).startswith(b"HTTP/1.1 100")
            connection.sendall(body[:-1].encode())
            node.process.send_signal(signal.SIGSTOP)
            time.sleep(0.6)
            db.put(keys[-1], "new")
            node.process.send_signal(signal.SIGCONT)
            time.sleep(0.6)
            # The last byte leaves together with the hang-up.
            connection.sendall(body[-1:].encode(), socket.MSG_MORE)
            connection.shutdown(socket.SHUT_WR)
            with contextlib.suppress(ConnectionResetError):
                while connection.recv(1 << 20):
                    pass
        assert values(db, keys[-1]) == ["new"]
