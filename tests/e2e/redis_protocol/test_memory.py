"""The proxy's resident memory stays near its limit, whatever the shape of the requests."""

import sys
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
        assert {reply.code for reply in replies if isinstance(reply, Error)} <= {
            *("ERR", "EXECABORT", "INDOUBT", "OOM", "TRYAGAIN", "UNAVAILABLE")
        }
        stack.close()
        wait_until(lambda: proxy.metric("buffered_bytes") == 0)
