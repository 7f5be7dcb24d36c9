"""No write is undone or doubled while one of two proxies is frozen, cut off from the nodes, or has a wrong clock.

The clients are redis-py with its defaults: after five seconds without a reply it sends the command again, and the new
connection goes to the other proxy. Each proxy has a network namespace of its own, so this needs root.
"""

import random
import re
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from typing import Any

import pytest
import redis
from cluster import FakeClock
from distant_sites import BridgedSites, SiteCluster
from redis_proxy import Error, create_buckets
from redis_server import wait_until
from test_histories import KEYS, SCRIPT, SiteProxy, check

PROXIES = ["proxy0", "proxy1"]
APPENDERS, OWNERS = 8, 6
# Longer than the clients' timeout.
OUTAGE_SECONDS = 7
# It outlasts the test, but not a clock that is an hour off.
TTL_SECONDS = 1_800
HOUR = 3_600
THINK_SECONDS = 0.1


class ClockedProxy(SiteProxy):
    def __init__(self, sites: BridgedSites, site: str, endpoints: str, folder: Path) -> None:
        super().__init__(sites, site, endpoints, timeout="2s")
        self.clock = FakeClock(folder)
        self.command[:0] = ["env", f"LD_PRELOAD={self.clock.library}"]


class BalancedConnection(redis.Connection):
    """Each reconnection goes to the other proxy, as behind a load balancer."""

    def __init__(self, proxies: Sequence[SiteProxy], timeouts: list[object], **options: Any) -> None:
        super().__init__(**options)
        self.proxies, self.timeouts, self.turns = proxies, timeouts, count()

    def _connect(self) -> socket.socket:
        proxy = self.proxies[next(self.turns) % 2]
        self.host, self.port = "127.0.0.1", proxy.port
        with proxy.sites.inside(proxy.site):
            return super()._connect()

    def read_response(self, *arguments: Any, **options: Any) -> Any:
        try:
            return super().read_response(*arguments, **options)
        except redis.TimeoutError as error:
            self.timeouts.append(error)
            raise


class Workload:
    def __init__(self, proxies: Sequence[SiteProxy]) -> None:
        self.proxies, self.stop = proxies, threading.Event()
        self.timeouts: list[object] = []
        self.appending = [threading.Lock() for _ in range(APPENDERS)]

    def turns(self, number: int) -> Iterator[redis.Redis]:
        """Yields a client for each operation. Every so often it returns to its own proxy."""
        while not self.stop.is_set():
            with redis.Redis() as client:
                pool = client.connection_pool
                pool.connection_class = BalancedConnection
                order = self.proxies[::-1] if number % 2 else self.proxies
                pool.connection_kwargs.update(proxies=order, timeouts=self.timeouts)
                client.ping()
                for _ in range(10):
                    if self.stop.wait(THINK_SECONDS):
                        return
                    yield client

    def append(self, number: int) -> list[tuple[str, bytes | None, float, float, object]]:
        """Appends unique marks to shared keys, and reads them. Returns the history that `check` takes."""
        history, choose = [], random.Random(number).choice
        for serial, client in enumerate(self.turns(number)):
            key, way = choose(KEYS), choose(["get", "append", "script", "transaction"])
            mark = None if way == "get" else b"%d%06d," % (number, serial)
            with self.appending[number]:
                began, reply = time.monotonic(), outcome(append_or_get, client, key, mark, way)
            history.append((key, mark, began, time.monotonic(), reply))
        return history

    def own(self, number: int) -> dict[str, bytes | None]:
        """Writes each of its own keys twice. Returns their last values, except where a write is in doubt."""
        values: dict[str, bytes | None] = {}
        for serial, client in enumerate(self.turns(number)):
            key, value = f"{number}:{serial}", None
            for command, written in writes_of(key, number // 2):
                reply = outcome(client.execute_command, *command)
                if reply == Error("INDOUBT"):
                    break
                if not isinstance(reply, Error) and (command[0] != "PEXPIREAT" or value):
                    value = written
            else:
                values[key] = value
        return values

    @contextmanager
    def without_appends(self) -> Iterator[None]:
        """An append that a proxy has forwarded when it freezes does count twice, as the manual says."""
        with ExitStack() as stack:
            for lock in self.appending:
                stack.enter_context(lock)
            yield


def append_or_get(client: redis.Redis, key: str, mark: bytes | None, way: str) -> object:
    if mark is None:
        return client.get(key)
    if way == "transaction":
        return client.pipeline().append(key, mark).execute()[0]
    return client.eval(SCRIPT, 1, key, mark) if way == "script" else client.append(key, mark)


def writes_of(key: str, kind: int) -> list[tuple[list[object], bytes | None]]:
    """Two commands with the values that they leave: a logout, a lock's next holder, or a renewed session."""
    renewal = ["PEXPIREAT", key, round((time.time() + TTL_SECONDS) * 1000)]
    return [
        [(["SET", key, "in", "EX", TTL_SECONDS], b"in"), (["DEL", key], None)],
        [(["DEL", key], None), (["SET", key, "next", "NX", "EX", TTL_SECONDS], b"next")],
        [(["SET", key, "in", "EX", TTL_SECONDS // 2], b"in"), (renewal, b"in")],
    ][kind % 3]


def outcome(call: Callable[..., object], *arguments: object) -> object:
    try:
        return call(*arguments)
    except redis.exceptions.TryAgainError:
        return Error("TRYAGAIN")
    except redis.ResponseError as error:
        if found := re.search("INDOUBT|UNAVAILABLE", str(error)):
            return Error(found[0])
        raise


def inject(fault: str, proxy: ClockedProxy, workload: Workload) -> None:
    if fault == "frozen":
        with ExitStack() as stack:
            with workload.without_appends():
                stack.enter_context(proxy.frozen())
            time.sleep(OUTAGE_SECONDS)
    elif fault == "cut off":
        proxy.sites.cut(proxy.site)
        time.sleep(OUTAGE_SECONDS)
        proxy.sites.heal()
    else:
        proxy.clock.offset = HOUR if fault == "ahead" else -HOUR
        time.sleep(2)
        proxy.clock.offset = 0


ALTERNATING = [("frozen", 0), ("ahead", 1), ("cut off", 0), ("behind", 1)]
EACH = [(fault, at) for fault in ("frozen", "ahead", "cut off", "behind") for at in (0, 1)]


@pytest.mark.parametrize(
    "faults", [pytest.param(ALTERNATING, id="short"), pytest.param(EACH * 2, id="long", marks=pytest.mark.long)]
)
def test_no_write_is_undone_or_doubled(faults: list[tuple[str, int]], tmp_path: Path) -> None:
    with ExitStack() as stack:
        sites = stack.enter_context(BridgedSites(["nodes", *PROXIES]))
        cluster = stack.enter_context(SiteCluster(sites, {"nodes": 3}))
        with sites.inside("nodes"):
            create_buckets(cluster, "data")
        proxies = [stack.enter_context(ClockedProxy(sites, site, cluster.endpoints, tmp_path)) for site in PROXIES]
        pool, workload = stack.enter_context(ThreadPoolExecutor(APPENDERS + OWNERS)), Workload(proxies)
        appenders = [pool.submit(workload.append, number) for number in range(APPENDERS)]
        owners = [pool.submit(workload.own, number) for number in range(OWNERS)]
        try:
            for fault, at in faults:
                time.sleep(2)
                inject(fault, proxies[at], workload)
            time.sleep(2)
        finally:
            workload.stop.set()
        history = [operation for it in appenders for operation in it.result()]
        values = {key: value for it in owners for key, value in it.result().items()}
        with proxies[1].connect() as call:

            def settled(*command: object) -> Any:
                replies: list[object] = []
                wait_until(lambda: replies.append(call(*command)) or not isinstance(replies[-1], Error))
                return replies[-1]

            for key in KEYS:
                settled("APPEND", key, "")
                check([it for it in history if it[0] == key], settled("GET", key))
            for key, value in values.items():
                ttl = settled("TTL", key)
                is_intact = settled("GET", key) == value and 0 < ttl <= TTL_SECONDS + 2 if value else ttl == -2
                assert is_intact, f"the last write of {key} was undone"
    outcomes = Counter(getattr(it[-1], "code", "OK") for it in history)
    print(outcomes, f"{len(values)} keys, {len(workload.timeouts)} resends")
    assert len(values) > 50 and 100 < outcomes["OK"] < outcomes.total() and workload.timeouts
