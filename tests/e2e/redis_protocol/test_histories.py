"""Histories through three proxies are linearizable while nodes and proxies are killed, frozen and cut off.

Clients append unique marks, so a key's final value is the only possible order of its writes, and each read names
its place in that order. Each node and each proxy has a network namespace of its own, so this needs root.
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
from distant_sites import BridgedSites, SiteCluster
from redis_proxy import Error, Proxy, create_buckets
from redis_server import wait_until

NODES, PROXIES = ["east", "west", "north"], ["proxy0", "proxy1", "proxy2"]
KEYS = ["a", "b", "c"]
MARK_BYTES = 8
SCRIPT = "local value = (redis.call('GET', KEYS[1]) or '') .. ARGV[1] redis.call('SET', KEYS[1], value) return #value"


class SiteProxy(Proxy):
    """A proxy that its callers still reach when its site is cut off."""

    def __init__(self, sites, site, endpoints, timeout="1s"):
        super().__init__(endpoints, "--database=0=data", timeout=timeout)
        self.sites, self.site = sites, site

    def start(self):
        with self.sites.inside(self.site):
            super().start()

    def connect(self):
        with self.sites.inside(self.site):
            return super().connect()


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


def inject_faults(sites, node, proxy):
    """Each fault outlasts the proxies' timeout."""
    # In the last partition, no proxy reaches a majority.
    for side in ([proxy.site], [proxy.site, node.site], [node.site], [*PROXIES, node.site]):
        sites.cut(*side)
        time.sleep(1.5)
        sites.heal()
        time.sleep(1)
    proxy.process.send_signal(signal.SIGSTOP)
    with node.frozen():
        time.sleep(1.5)
    proxy.process.send_signal(signal.SIGCONT)
    time.sleep(1)
    node.kill()
    proxy.kill()
    time.sleep(1.5)
    node.start()
    proxy.start()
    node.wait()


@pytest.mark.long
def test_histories_are_linearizable_under_faults():
    with ExitStack() as stack:
        sites = stack.enter_context(BridgedSites([*NODES, *PROXIES]))
        cluster = stack.enter_context(SiteCluster(sites, dict.fromkeys(NODES, 1)))
        with sites.inside(PROXIES[0]):
            create_buckets(cluster, "data")
        proxies = [stack.enter_context(SiteProxy(sites, site, cluster.endpoints)) for site in PROXIES]
        pool, stop = stack.enter_context(ThreadPoolExecutor(9)), threading.Event()
        clients = [pool.submit(client, number, proxies, stop) for number in range(9)]
        try:
            for turn in range(max(3, round(9 * float(os.environ.get("QUORATE_PROOF", "1"))))):
                inject_faults(sites, cluster.nodes[turn % 3], proxies[(turn + turn // 3) % 3])
        finally:
            stop.set()
            for proxy in proxies:
                proxy.process.send_signal(signal.SIGCONT)
        history = [operation for it in clients for operation in it.result()]
        for key, proxy in zip(KEYS, proxies, strict=True):
            with proxy.connect() as call:
                wait_until(lambda call=call, key=key: isinstance(call("APPEND", key, ""), int))
                check([it for it in history if it[0] == key], call("GET", key))
    outcomes = Counter(getattr(it[-1], "code", "OK") for it in history)
    print(outcomes)
    assert outcomes["OK"] > 300 and outcomes["INDOUBT"] > 0
