"""Gets are answered while puts of other keys wait for a flush."""

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count, islice

import pytest
from calls import ask, wait_until
from cluster import Cluster, Node, slow_disk

# More than the calls that a node keeps in flight to a peer.
PUTS = 16
GETS = 20


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(2, {"cluster.replicas": 1}) as cluster:
        library = slow_disk(cluster.folder, 0)
        cluster.nodes[1].start(LD_PRELOAD=library, HOLD_FLUSHES=str(cluster.folder / "hold"))
        for node in cluster.nodes:
            node.wait()
            node.wait_for_peers(1)
        yield cluster


@contextmanager
def flushes_held(cluster: Cluster) -> Iterator[None]:
    (cluster.folder / "hold").touch()
    try:
        yield
    finally:
        (cluster.folder / "hold").unlink()


def path(key: str) -> str:
    return f"/v1/buckets/default/keys/{key}?level=quorum&timeout=60s"


def forwarded_keys(node: Node) -> Iterator[str]:
    """Stores keys through a node, and yields those that it does not own."""
    for key in map(str, count()):
        before = node.metric("forwarded_operations_total")
        assert ask(node, "PUT", path(key), b"old").status == 204
        if node.metric("forwarded_operations_total") > before:
            yield key


def direct_gets(node: Node) -> int:
    return sum(map(int, re.findall(r'quorate_operations_total\{operation="get".*\} (\d+)', node.fetch("/metrics"))))


def test_forwarded_gets_pass_forwarded_puts(cluster: Cluster) -> None:
    entry, owner = cluster.nodes
    read, *written = islice(forwarded_keys(entry), 1 + PUTS)
    with ThreadPoolExecutor(PUTS) as pool, flushes_held(cluster):
        before = entry.metric("forwarded_operations_total")
        puts = [pool.submit(ask, entry, "PUT", path(key), b"new") for key in written]
        wait_until(lambda: entry.metric("forwarded_operations_total") >= before + PUTS)
        assert [ask(entry, "GET", path(read)).body for _ in range(GETS)] == [b"old"] * GETS
        assert not any(put.done() for put in puts)
    assert [put.result().status for put in puts] == [204] * PUTS
    # A forwarded get that times out is repeated by a client, at its owner. A busy machine causes a few of those.
    assert direct_gets(owner) < GETS / 4
