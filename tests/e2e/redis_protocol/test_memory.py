"""The proxy's resident memory stays near its limit, whatever the shape of the requests."""

import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from cluster import Cluster
from redis_proxy import Error, Proxy, create_buckets, encode
from redis_server import wait_until

PEAK_BYTES_MAX = 900 << 20

pytestmark = [pytest.mark.long, pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")]


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        create_buckets(cluster, "data")
        with Proxy(cluster.endpoints, "--database=0=data") as proxy, proxy.connect() as call:
            assert {call("SET", f"large{number}", "x" * 10**6) for number in range(400)} == {"OK"}
            assert call("HSET", "hash", *(part for number in range(60_000) for part in (number, ""))) == 60_000
        yield cluster


REQUESTS: dict[str, list[list[object]]] = {
    "many keys": [["MGET", *range(100_000)]],
    "transactions": [["MULTI"], *(["INCR", number] for number in range(30_000)), ["DISCARD"]],
    "large values": [["MGET", *(f"large{number}" for number in range(400))]],
    "pipelined values": [["GET", f"large{number}"] for number in range(400)],
    "many fields": [["HGETALL", "hash"]] * 20,
    "long pipelines": [["SET", "k", "x" * 100_000]] * 500,
}


@pytest.mark.parametrize("kind", REQUESTS)
def test_forty_callers_at_once_get_replies_within_the_memory_limit(cluster: Cluster, kind: str) -> None:
    data = b"".join(map(encode, REQUESTS[kind]))
    with Proxy(cluster.endpoints, "--database=0=data,independent-keys", timeout="4s") as proxy, ExitStack() as stack:
        callers = [stack.enter_context(proxy.connect()) for _ in range(40)]
        with ThreadPoolExecutor(len(callers)) as pool:
            list(pool.map(lambda caller: caller.socket.sendall(data), callers))
        wait_until(lambda: proxy.metric("commands_total") == len(callers) * len(REQUESTS[kind]))
        print(f"{kind}: {proxy.peak_bytes() >> 20} MiB")
        assert proxy.peak_bytes() < PEAK_BYTES_MAX
        replies = [callers[0].reply() for _ in REQUESTS[kind]]
        # A single large command may be refused for every caller. A smaller one must succeed below.
        if len(replies) > 1:
            firsts = [replies[0], *(caller.reply() for caller in callers[1:])]
            assert not all(isinstance(reply, Error) for reply in firsts)
        assert {reply.code for reply in replies if isinstance(reply, Error)} <= {
            *("ERR", "EXECABORT", "INDOUBT", "OOM", "TRYAGAIN", "UNAVAILABLE")
        }
        stack.close()
        wait_until(lambda: proxy.metric("buffered_bytes") == 0)
        with proxy.connect() as call:
            assert not any(isinstance(call(*request[:20]), Error) for request in REQUESTS[kind][:3])


def test_small_commands_on_large_values_succeed_within_the_memory_limit(cluster: Cluster) -> None:
    keys = [f"large{number}" for number in range(256)]
    with Proxy(cluster.endpoints, "--database=0=data,independent-keys") as proxy, ExitStack() as stack:
        callers = [stack.enter_context(proxy.connect()) for _ in keys]
        for caller, key in zip(callers, keys, strict=True):
            caller.socket.sendall(encode(["APPEND", key, "y"]))
        assert {caller.reply() for caller in callers} == {10**6 + 1}
        print(f"{proxy.peak_bytes() >> 20} MiB")
        assert proxy.peak_bytes() < 450 << 20


def test_a_request_that_gets_no_memory_is_refused_in_its_place(cluster: Cluster) -> None:
    unfinished = encode(["ECHO", "x" * (30 << 20)])[:-1]
    with Proxy(cluster.endpoints, "--database=0=data", timeout="4s") as proxy, ExitStack() as stack:
        call, *hoarders = (stack.enter_context(proxy.connect()) for _ in range(18))
        for hoarder in hoarders:
            hoarder.socket.sendall(unfinished)

        def has_read_all() -> bool:
            """Otherwise a hoarder would run out of memory too, and free its share."""
            before = proxy.metric("buffered_bytes")
            time.sleep(1)
            return proxy.metric("buffered_bytes") == before >= len(hoarders) * (30 << 20)

        wait_until(has_read_all)
        replies = call.pipeline([["INCR", "n"], ["SET", "n", "x" * (8 << 20), "GET"], ["PING"]])
        assert (replies[0], replies[1].code, replies[2]) == (1, "OOM", "PONG")
        assert call("GET", "n") == b"1"
