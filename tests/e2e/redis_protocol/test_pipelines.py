"""Pipelines and commands on many keys keep their order, although the proxy overlaps their reads and writes."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import Cluster
from redis_proxy import Error, Null, Proxy, create_buckets, encode
from redis_server import wait_until


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        create_buckets(cluster, "ordered", "loose")
        yield cluster


@pytest.fixture(scope="module")
def proxy(cluster: Cluster) -> Iterator[Proxy]:
    with Proxy(cluster.endpoints, "--database=0=ordered", "--database=1=loose,independent-keys") as proxy:
        yield proxy


@pytest.mark.parametrize("is_same_connection", [True, False])
def test_a_write_waits_for_a_lone_read_of_its_key(cluster: Cluster, proxy: Proxy, is_same_connection: bool) -> None:
    with proxy.connect() as reader, proxy.connect() as other:
        writer = reader if is_same_connection else other
        assert reader("SET", "lone", "old") == "OK"
        with cluster.nodes[0].frozen():
            reader.socket.sendall(encode(["GET", "lone"]))
            wait_until(lambda: proxy.metric("buffered_bytes") > 0)
            read_bytes = proxy.metric("buffered_bytes")
            writer.socket.sendall(encode(["SET", "lone", "new"]))
            wait_until(lambda: proxy.metric("buffered_bytes") > read_bytes)
        assert (reader.reply(), writer.reply(), other("GET", "lone")) == (b"old", "OK", b"new")


def test_reads_of_an_ordered_pipeline_see_the_writes_before_them_and_none_after(proxy: Proxy) -> None:
    reads: list[list[object]] = [["GET", "a"], ["EXISTS", "b"], ["GET", "h"], ["MGET", "a"], ["HLEN", "h"]] * 30
    with proxy.connect() as call:
        replies = call.pipeline([["HSET", "h", "f", 1], *reads, ["SET", "a", 1], ["SET", "b", 1], *reads, ["DEL", "a"]])
    wrong = Error("WRONGTYPE Operation against a key holding the wrong kind of value")
    before, after = [Null("$"), 0, wrong, [Null("$")], 1], [b"1", 1, wrong, [b"1"], 1]
    assert replies == [1, *before * 30, "OK", "OK", *after * 30, 1]


def test_reads_of_an_ordered_pipeline_never_go_back_in_time(proxy: Proxy) -> None:
    keys, writes = ["even", "odd"], 300

    def write() -> None:
        with proxy.connect() as writer:
            for number in range(2, writes):
                assert writer("SET", keys[number % 2], number) == "OK"

    with proxy.connect() as call, ThreadPoolExecutor() as pool:
        assert call.pipeline([["SET", "even", 0], ["SET", "odd", 1]]) == ["OK", "OK"]
        writing, latest = pool.submit(write), 0
        while not writing.done():
            for number in map(int, call.pipeline([["GET", key] for key in keys * 20])):
                # When one key had `latest`, the other had the number before it.
                assert number >= latest - 1
                latest = max(latest, number)
        writing.result()
        assert call.pipeline([["GET", key] for key in keys * 2]) == [b"298", b"299"] * 2


def test_long_pipelines_and_commands_keep_the_order_of_each_key(proxy: Proxy) -> None:
    keys = range(1_500)
    with proxy.connect() as call:
        assert call("SELECT", 1) == "OK"
        assert call("MSET", *(part for key in keys for part in (key, key))) == "OK"
        increments: list[list[object]] = [["INCR", key] for key in [*keys, *keys]]
        assert call.pipeline(increments) == [key + by for by in (1, 2) for key in keys]
        assert call("MGET", *keys) == [b"%d" % (key + 2) for key in keys]
        assert (call("DEL", *keys, *keys), call("EXISTS", *keys)) == (len(keys), 0)
    assert proxy.metric("buffered_bytes") == 0
