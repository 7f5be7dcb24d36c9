"""One Python client under load, in a process of its own. It reads commands as lines of JSON from standard input and answers each with one line.

The loops below are the same for every client: only the two functions that are called, and how long an answer is, differ. This file
compares nothing and starts nothing; that is the work of `bench/sdk/comparison`.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import json
import random
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

# Latencies are counted in buckets whose width is at most a 128th of their value, so a percentile is right within 0.8 %.
BUCKET_BITS = 7

# Loading keeps this many writes under way: enough for every store to batch them, and few enough for every client's
# defaults.
LOAD_IN_FLIGHT = 64

# YCSB workload B. Its operations are drawn during the warm-up, and then repeat.
ZIPF_EXPONENT, PUT_SHARE, DRAWS = 0.99, 0.05, 2**19

Call = Callable[..., Any]


def bucket(nanoseconds: int) -> int:
    shift = max(0, nanoseconds.bit_length() - BUCKET_BITS - 1)
    return (shift << BUCKET_BITS) + (nanoseconds >> shift)


class Keys:
    """The keys in an order that is random and the same for every client; each task starts at another position."""

    def __init__(self, count: int, seed: int) -> None:
        self.all = [f"key-{number:07}" for number in range(count)]
        self.random = random.Random(seed)
        self.random.shuffle(self.all)

    @functools.cached_property
    def mix(self) -> Iterator[tuple[str, bool]]:
        """Each operation's key, and whether it is a put. All tasks share this iterator."""
        keys = self.random.choices(self.all, [(rank + 1) ** -ZIPF_EXPONENT for rank in range(len(self.all))], k=DRAWS)
        return zip(itertools.cycle(keys), itertools.cycle([self.random.random() < PUT_SHARE for _ in keys]))

    def walk(self, task: int, tasks: int) -> Iterator[str]:
        at = len(self.all) * task // tasks
        return itertools.cycle(self.all[at:] + self.all[:at])


def wrong(key: str, answer: object) -> Exception:
    return AssertionError(f"{key}: the answer is {answer!r}, which is not what was written")


# The loops for a blocking client.


def gets(get: Call, length: Call, value: bytes, keys: Iterator[str], until: int, latencies: list[int]) -> None:
    clock, expected = time.perf_counter_ns, len(value)
    for key in keys:
        began = clock()
        if began >= until:
            return
        answer = get(key)
        if length(answer) != expected:
            raise wrong(key, answer)
        latencies.append(clock() - began)


def puts(put: Call, value: bytes, keys: Iterator[str], until: int, latencies: list[int]) -> None:
    clock = time.perf_counter_ns
    for key in keys:
        began = clock()
        if began >= until:
            return
        put(key, value)
        latencies.append(clock() - began)


class Blocking:
    """Runs the loops on threads."""

    def __init__(self, get: Call, put: Call, length: Call, close: Call) -> None:
        self.get, self.put, self.length, self.close = get, put, length, close

    def load(self, keys: Keys, value: bytes) -> None:
        for key in keys.all:
            self.put(key, value)

    def run(self, operation: str, in_flight: int, keys: Keys, value: bytes, seconds: float) -> tuple[list[int], int]:
        latencies: list[list[int]] = [[] for _ in range(in_flight)]
        failures: list[BaseException] = []
        began = time.perf_counter_ns()
        until = began + int(seconds * 1e9)

        def loop(task: int) -> None:
            walk = keys.walk(task, in_flight)
            try:
                if operation == "get":
                    gets(self.get, self.length, value, walk, until, latencies[task])
                else:
                    puts(self.put, value, walk, until, latencies[task])
            except BaseException as failure:
                failures.append(failure)

        # One operation at a time needs no second thread, as in most programs.
        if in_flight == 1:
            loop(0)
        else:
            threads = [threading.Thread(target=loop, args=(task,)) for task in range(in_flight)]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()
        if failures:
            raise failures[0]
        return [latency for task in latencies for latency in task], time.perf_counter_ns() - began


# The loops for an asyncio client: the same lines with `await`.


async def async_gets(get: Call, length: Call, value: bytes, keys: Iterator[str], until: int, latencies: list[int]) -> None:
    clock, expected = time.perf_counter_ns, len(value)
    for key in keys:
        began = clock()
        if began >= until:
            return
        answer = await get(key)
        if length(answer) != expected:
            raise wrong(key, answer)
        latencies.append(clock() - began)


async def async_puts(put: Call, value: bytes, keys: Iterator[str], until: int, latencies: list[int]) -> None:
    clock = time.perf_counter_ns
    for key in keys:
        began = clock()
        if began >= until:
            return
        await put(key, value)
        latencies.append(clock() - began)


async def async_mix(client: Asynchronous, value: bytes, mix: Iterator[tuple[str, bool]], until: int, latencies: list[int]) -> None:
    clock, expected = time.perf_counter_ns, len(value)
    for key, is_put in mix:
        began = clock()
        if began >= until:
            return
        if is_put:
            await client.put(key, value)
        elif client.length(answer := await client.get(key)) != expected:
            raise wrong(key, answer)
        latencies.append(clock() - began)


class Asynchronous:
    """Runs the loops as tasks of one event loop."""

    def __init__(self, runner: asyncio.Runner, get: Call, put: Call, length: Call, close: Callable[[], Awaitable[None]]) -> None:
        self.runner, self.get, self.put, self.length, self.closing = runner, get, put, length, close

    def close(self) -> None:
        async def close() -> None:
            await self.closing()

        self.runner.run(close())

    def load(self, keys: Keys, value: bytes) -> None:
        async def load() -> None:
            rest = iter(keys.all)

            async def task() -> None:
                for key in rest:
                    await self.put(key, value)

            await asyncio.gather(*(task() for _ in range(LOAD_IN_FLIGHT)))

        self.runner.run(load())

    def run(self, operation: str, in_flight: int, keys: Keys, value: bytes, seconds: float) -> tuple[list[int], int]:
        latencies: list[int] = []

        async def run() -> int:
            walks: list[Iterator[Any]] = [keys.mix if operation == "ycsb-b" else keys.walk(task, in_flight) for task in range(in_flight)]
            began = time.perf_counter_ns()
            until = began + int(seconds * 1e9)
            if operation == "get":
                loops = [async_gets(self.get, self.length, value, walk, until, latencies) for walk in walks]
            elif operation == "ycsb-b":
                loops = [async_mix(self, value, walk, until, latencies) for walk in walks]
            else:
                loops = [async_puts(self.put, value, walk, until, latencies) for walk in walks]
            await asyncio.gather(*loops)
            return time.perf_counter_ns() - began

        return latencies, self.runner.run(run())


# The clients.


def value_bytes(found: Any) -> int:
    return len(found.value)


def quorate_sync(endpoint: str, most: int) -> Blocking:
    import quorate

    client = quorate.connect(endpoint)
    return Blocking(client.get, client.put, value_bytes, client.close)


def quorate_async(endpoint: str, most: int) -> Asynchronous:
    import quorate

    async def connect() -> Any:
        return await quorate.connect_async(endpoint.split(","))

    runner = asyncio.Runner()
    client = runner.run(connect())
    return Asynchronous(runner, client.get, client.put, value_bytes, client.close)


def redis_sync(endpoint: str, most: int) -> Blocking:
    import redis

    host, port = endpoint.split(":")
    client = redis.Redis(host, int(port), max_connections=most)
    return Blocking(client.get, client.set, len, client.close)


def replicated_put(client: Any) -> Call:
    """Waiting puts share one WAIT and WAITAOF, as in `bench/peers`."""
    lock = asyncio.Lock()
    batch: Any = None
    flushed: asyncio.Task[None]

    async def flush() -> None:
        nonlocal batch
        async with lock:
            full, batch = batch, None
            await full.wait(1, 0).waitaof(1, 1, 0).execute()

    def put(key: str, value: bytes) -> Awaitable[None]:
        nonlocal batch, flushed
        if batch is None:
            batch, flushed = client.pipeline(transaction=False), asyncio.create_task(flush())
        batch.set(key, value)
        return flushed

    return put


def redis_async(endpoint: str, most: int) -> Asynchronous:
    import redis.asyncio

    primary, *replicas = endpoint.split(",")
    host, port = primary.split(":")
    # A connection for each operation in flight: more than the default of 100 allows, and faster than waiting for a free
    # one.
    client = redis.asyncio.Redis(host=host, port=int(port), max_connections=most)
    put = replicated_put(client) if replicas else client.set
    return Asynchronous(asyncio.Runner(), client.get, put, len, client.aclose)


CLIENTS = {
    "quorate": quorate_sync,
    "quorate-async": quorate_async,
    "redis-py": redis_sync,
    "redis.asyncio": redis_async,
}


def summary(latencies: list[int], elapsed: int, processor: int) -> dict[str, Any]:
    buckets: dict[int, int] = {}
    for latency in latencies:
        at = bucket(latency)
        buckets[at] = buckets.get(at, 0) + 1
    return {"operations": len(latencies), "elapsed_ns": elapsed, "processor_ns": processor, "buckets": list(buckets.items())}


def main() -> None:
    # Answers go to the real standard output; whatever a library prints goes to standard error.
    answers = sys.stdout
    opening = json.loads(sys.stdin.readline())
    if not opening["hiredis"]:
        # A module that is None can't be imported: redis-py then uses its own parser.
        sys.modules["hiredis"] = None  # type: ignore[assignment]
    with contextlib.redirect_stdout(sys.stderr):
        client = CLIENTS[opening["client"]](opening["endpoint"], opening["most"])
        keys = Keys(opening["keys"], opening["seed"])
        value = random.Random(opening["seed"]).randbytes(opening["value_bytes"])
        print(json.dumps({"ready": True}), file=answers, flush=True)
        for line in sys.stdin:
            command = json.loads(line)
            if command["do"] == "load":
                client.load(keys, value)
                answer: dict[str, Any] = {}
            else:
                processor = time.process_time_ns()
                operation, in_flight, seconds = command["operation"], command["in_flight"], command["seconds"]
                latencies, elapsed = client.run(operation, in_flight, keys, value, seconds)
                answer = summary(latencies, elapsed, time.process_time_ns() - processor)
            print(json.dumps(answer), file=answers, flush=True)
        client.close()


if __name__ == "__main__":
    main()
