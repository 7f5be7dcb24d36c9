"""Histories through three proxies are linearizable while nodes and proxies are killed, frozen and cut off.

Clients append unique marks, so a key's final value is the only possible order of its writes, and each read names
its place in that order.
"""

import os
import random
import signal
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import count

import pytest
from cluster import binary
from redis_proxy import Error, Proxy
from redis_server import wait_until

from quorate.testing import LocalCluster

KEYS = ["a", "b", "c"]
MARK_BYTES = 8
SCRIPT = "local value = (redis.call('GET', KEYS[1]) or '') .. ARGV[1] redis.call('SET', KEYS[1], value) return #value"


def append(call, key, mark, way):
    """Returns the new length, or an error."""
    if way == "script":
        return call("EVAL", SCRIPT, 1, key, mark)
    if way == "append":
        return call("APPEND", key, mark)
    watched, value = call.pipeline([["WATCH", key], ["GET", key]])
    if watched != "OK" or isinstance(value, Error):
        call("UNWATCH")
        return Error("TRYAGAIN")
    value = (value if isinstance(value, bytes) else b"") + mark
    reply = call.pipeline([["MULTI"], ["SET", key, value], ["EXEC"]])[-1]
    return len(value) if reply == ["OK"] else reply if isinstance(reply, Error) else Error("TRYAGAIN")


def client(number, proxies, stop):
    """Returns the key, the mark if it wrote, the start, the end and the reply of each operation."""
    history, marks, choose = [], (b"%d%06d," % (number, it) for it in count()), random.Random(number).choice
    while not stop.is_set():
        with suppress(OSError), choose(proxies).connect() as call:
            for _ in range(20):
                key, way = choose(KEYS), choose(["get", "get", "append", "script", "watch"])
                mark, began, reply = None if way == "get" else next(marks), time.monotonic(), Error("INDOUBT")
                try:
                    reply = append(call, key, mark, way) if mark else call("GET", key)
                finally:
                    history.append((key, mark, began, time.monotonic(), reply))
        time.sleep(0.01)
    return history


def check(history, final):
    marks = [final[at : at + MARK_BYTES] for at in range(0, len(final), MARK_BYTES)]
    ends = {mark: (at + 1) * MARK_BYTES for at, mark in enumerate(marks)}
    assert len(ends) == len(marks), "a write was applied twice"
    # The start, the end and the place in the order. A read follows the write whose length it has seen.
    placed = []
    for _, mark, began, ended, reply in history:
        if isinstance(reply, Error):
            assert reply.code == "INDOUBT" or (reply.code in ("TRYAGAIN", "UNAVAILABLE") and mark not in ends), reply
            if mark in ends:
                placed.append((began, float("inf"), ends[mark]))
        elif mark:
            assert ends.get(mark) == reply, "an acknowledged write is lost or misplaced"
            placed.append((began, ended, reply))
        else:
            value = reply if isinstance(reply, bytes) else b""
            assert final.startswith(value), "a read saw a value that was later lost"
            placed.append((began, ended, len(value) + 1))
    latest_start = 0
    for began, ended, _ in sorted(placed, key=lambda it: (it[2], it[0])):
        assert ended >= latest_start, "an operation is ordered after one that began when it had ended"
        latest_start = max(latest_start, began)


def test_the_check_finds_a_stale_read():
    write, mark = ("a", b"0000000,", 1, 2, MARK_BYTES), b"0000000,"
    check([write, ("a", None, 1.5, 3, b"")], mark)
    with pytest.raises(AssertionError, match="ordered after"):
        check([write, ("a", None, 2.5, 3, b"")], mark)


@pytest.mark.long
def test_histories_are_linearizable_under_faults():
    cluster = LocalCluster(3, buckets={"data": "strong"}, settings={"busy_poll": False}, executable=binary())
    with cluster, ExitStack() as stack, ThreadPoolExecutor(9) as pool:
        proxies = [stack.enter_context(Proxy(cluster.endpoints, "--database=0=data", timeout="1s")) for _ in range(3)]
        stop = threading.Event()
        clients = [pool.submit(client, number, proxies, stop) for number in range(9)]
        try:
            for turn in range(max(3, round(9 * float(os.environ.get("QUORATE_PROOF", "1"))))):
                node, others, proxy = turn % 3, [(turn + 1) % 3, (turn + 2) % 3], proxies[turn % 3]
                # In the second partition, the proxies reach no majority.
                for side in (1, 0):
                    cluster.partition([[node], others], clients=side)
                    time.sleep(1.5)
                cluster.heal()
                for fail, recover in ((cluster.pause, cluster.resume), (cluster.kill, cluster.restart)):
                    time.sleep(1)
                    proxy.process.send_signal(signal.SIGSTOP)
                    fail(node)
                    time.sleep(1.5)
                    proxy.process.send_signal(signal.SIGCONT)
                    recover(node)
                proxy.kill()
                proxy.start()
        finally:
            stop.set()
            for proxy in proxies:
                proxy.process.send_signal(signal.SIGCONT)
        history = [operation for it in clients for operation in it.result()]
        with proxies[0].connect() as call:
            for key in KEYS:
                wait_until(lambda key=key: isinstance(call("APPEND", key, ""), int))
                check([it for it in history if it[0] == key], call("GET", key))
    outcomes = Counter(getattr(it[-1], "code", "OK") for it in history)
    print(outcomes)
    assert outcomes["OK"] > 300 and outcomes["INDOUBT"] > 0
