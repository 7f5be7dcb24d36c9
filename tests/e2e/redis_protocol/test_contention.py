"""Commands on a counter succeed beside native clients, whose increments the nodes apply without conflicts."""

import sys
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest
from cluster import Cluster, slow_disk
from redis_proxy import Proxy, create_buckets

import quorate

LIMITER = "local n = redis.call('INCR', KEYS[1]) if redis.call('TTL', KEYS[1]) < 0 then error('no TTL') end return n"


@pytest.mark.skipif(sys.platform != "linux", reason="preloads a library")
def test_increments_through_the_proxy_count_once_beside_native_ones() -> None:
    with Cluster(1) as cluster:
        create_buckets(cluster, "data")
        cluster.nodes[0].stop()
        cluster.nodes[0].start(LD_PRELOAD=slow_disk(cluster.folder, 5))
        cluster.nodes[0].wait()
        is_done = Event()

        def add() -> list[int]:
            with quorate.connect(cluster.endpoints, timeout=30) as client:
                bucket = client.bucket("data")
                return [bucket.increment("n") for _ in iter(is_done.is_set, True)]

        with (
            Proxy(cluster.endpoints, "--database=0=data", timeout="10s") as proxy,
            proxy.connect() as call,
            ThreadPoolExecutor(6) as pool,
        ):
            natives, sums = [pool.submit(add) for _ in range(6)], []
            try:
                for _ in range(8):
                    sums += call.pipeline([["INCR", "n"], ["INCRBY", "n", 1], ["DECRBY", "n", -1]])
                    total, has_ttl, text = call.pipeline(
                        [["MULTI"], ["INCR", "n"], ["EXPIRE", "n", 900], ["GET", "n"], ["EXEC"]]
                    )[-1]
                    assert (has_ttl, int(text), call("EXPIRE", "n", 9000)) == (1, total, 1)
                    sums += [total, call("EVAL", LIMITER, 1, "n")]
                    total, is_new = call.pipeline([["MULTI"], ["INCR", "n"], ["EXPIRE", "n", 9, "NX"], ["EXEC"]])[-1]
                    assert is_new == 0
                    sums.append(total)
            finally:
                is_done.set()
            sums += [total for native in natives for total in native.result()]
            assert sorted(sums) == list(range(1, int(call("GET", "n")) + 1))
            assert 8000 < call("TTL", "n") <= 9000
