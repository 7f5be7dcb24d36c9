"""Commands on a counter succeed beside native clients, whose increments the nodes apply without conflicts."""

import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from threading import Event

import pytest
from cluster import Cluster, slow_disk
from redis_proxy import Error, Null, Proxy, create_buckets, encode
from redis_server import wait_until

import quorate

COUNTER = "return redis.call('INCR', KEYS[1])"
LIMITER = "local n = redis.call('INCR', KEYS[1]) if redis.call('TTL', KEYS[1]) < 0 then error('no TTL') end return n"

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="preloads a library")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        create_buckets(cluster, "data")
        cluster.nodes[0].stop()
        cluster.nodes[0].start(LD_PRELOAD=slow_disk(cluster.folder, 5))
        cluster.nodes[0].wait()
        yield cluster


@contextmanager
def incrementing(cluster: Cluster, key: str) -> Iterator[list[int]]:
    """Native clients increment the key until the end of a `with` block. The list has their results."""
    is_done, sums = Event(), list[int]()

    def add() -> None:
        with quorate.connect(cluster.endpoints, timeout=30) as client:
            while not is_done.is_set():
                # The key may have another type.
                with suppress(quorate.InvalidRequestError):
                    sums.append(client.bucket("data").increment(key))

    with ThreadPoolExecutor(6) as pool:
        natives = [pool.submit(add) for _ in range(6)]
        try:
            wait_until(lambda: len(sums) > 20)
            yield sums
        finally:
            is_done.set()
        for native in natives:
            native.result()


def test_increments_through_the_proxy_count_once_beside_native_ones(cluster: Cluster) -> None:
    with Proxy(cluster.endpoints, "--database=0=data", timeout="10s") as proxy, proxy.connect() as call:
        with incrementing(cluster, "n") as sums:
            for _ in range(8):
                sums += call.pipeline([["INCR", "n"], ["INCRBY", "n", 1], ["DECRBY", "n", -1]])
                total, has_ttl, text = call.pipeline(
                    [["MULTI"], ["INCR", "n"], ["EXPIRE", "n", 9000], ["GET", "n"], ["EXEC"]]
                )[-1]
                assert (has_ttl, int(text)) == (1, total)
                sums += [total, call("EVAL", LIMITER, 1, "n")]
                total, is_new = call.pipeline([["MULTI"], ["INCR", "n"], ["EXPIRE", "n", 9, "NX"], ["EXEC"]])[-1]
                assert is_new == 0
                sums.append(total)
        assert sorted(sums) == list(range(1, int(call("GET", "n")) + 1))
        assert 8000 < call("TTL", "n") <= 9000


@pytest.mark.parametrize("name", ["DEL", "GETSET", "EXPIRE"])
def test_a_command_that_loses_to_increments_holds_up_only_its_own_connection(cluster: Cluster, name: str) -> None:
    arguments = {"DEL": [], "GETSET": [0], "EXPIRE": [9000, "NX"]}[name]
    with (
        Proxy(cluster.endpoints, "--database=0=data", timeout="6s") as proxy,
        proxy.connect() as loser,
        proxy.connect() as call,
    ):
        with incrementing(cluster, name):
            loser.socket.sendall(encode([name, name, *arguments]) + encode(["INCRBY", name, 10**9]))
            began = time.monotonic()
            assert all(isinstance(reply, int) for reply in (call("INCR", name), call("EVAL", COUNTER, 1, name)))
            assert time.monotonic() - began < 4
        assert not isinstance(loser.reply(), Error)
        assert loser.reply() <= int(call("GET", name))


def test_commands_that_replace_a_busy_counter_succeed_and_lose_no_increment(cluster: Cluster) -> None:
    with Proxy(cluster.endpoints, "--database=0=data", timeout="5s") as proxy, proxy.connect() as call:
        with incrementing(cluster, "taken") as sums:
            taken = [int(call("GETSET", "taken", 0)) for _ in range(5)]
            assert [call("EXPIRE", "taken", 9000), call("PERSIST", "taken")] == [1, 1]
        assert sum(taken) + int(call("GET", "taken")) == len(sums)
        with incrementing(cluster, "deleted"):
            assert call("DEL", "deleted") == 1


def test_transactions_on_several_keys_succeed_beside_a_busy_counter(cluster: Cluster) -> None:
    take = "return redis.call('INCRBY', KEYS[2], redis.call('GETSET', KEYS[1], 0))"
    with Proxy(cluster.endpoints, "--database=0=data", timeout="5s") as proxy, proxy.connect() as call:
        with incrementing(cluster, "busy") as sums:
            for _ in range(5):
                total = call("EVAL", take, 2, "busy", "total")
                assert int(call("MGET", "busy", "total")[1]) == total
        assert sum(map(int, call("MGET", "busy", "total"))) == len(sums)


def test_a_contended_counter_can_expire_change_its_type_and_be_watched(cluster: Cluster) -> None:
    with (
        Proxy(cluster.endpoints, "--database=0=data", timeout="10s") as proxy,
        proxy.connect() as call,
        incrementing(cluster, "k") as sums,
    ):
        assert call("WATCH", "k") == "OK"
        seen = int(call("GET", "k"))
        wait_until(lambda: max(sums) > seen)
        assert call.pipeline([["MULTI"], ["INCRBY", "k", 10**9], ["EXEC"]])[-1] == Null("*")
        total, _ = call.pipeline([["MULTI"], ["INCRBY", "k", 10**6], ["PEXPIRE", "k", 300], ["EXEC"]])[-1]
        assert 10**6 < total < 10**9
        wait_until(lambda: call("INCR", "k") < 10**6)
        assert call("TTL", "k") == -1
        assert call.pipeline([["MULTI"], ["SET", "k", 1], ["DEL", "k"], ["HSET", "k", "f", 1], ["EXEC"]])[-1][2] == 1
        assert (call("INCR", "k").code, call("HGETALL", "k"), call("DEL", "k")) == ("WRONGTYPE", [b"f", b"1"], 1)
        assert 0 < call("INCR", "k") < 10**6
