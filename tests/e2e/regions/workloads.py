"""Paced applications that run while regions change, and check their own results."""

import json
import os
import random
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from threading import Event
from typing import Any, Self
from uuid import uuid4

import pytest
from cluster import ROOT
from region_clusters import Region, wait_for, wait_for_replication

import quorate

STRONG = {"buckets.strong.conflict_rule": "strong"}
PAUSE_SECONDS = 0.05


class Load:
    """Repeats each step on its own thread, inside a `with` block. Any exception fails the test."""

    def __init__(self, *steps: Callable[[], object]) -> None:
        self._steps = steps
        self._rounds = [0] * len(steps)
        self._stop = Event()

    def __enter__(self) -> Self:
        self._pool = ThreadPoolExecutor(len(self._steps))
        self._futures = [self._pool.submit(self._repeat, index) for index in range(len(self._steps))]
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._pool.shutdown()
        self._raise_failures()

    def advance(self, rounds: int = 5) -> None:
        """Waits until every step has run so many more times."""
        before = list(self._rounds)

        def least() -> int:
            self._raise_failures()
            return min(now - then for now, then in zip(self._rounds, before, strict=True))

        wait_for(least, lambda done: done >= rounds)

    def _repeat(self, index: int) -> None:
        while not self._stop.wait(random.uniform(0, 2 * PAUSE_SECONDS)):
            self._steps[index]()
            self._rounds[index] += 1

    def _raise_failures(self) -> None:
        for future in self._futures:
            if future.done():
                future.result()


class Shop:
    """Puts and deletes keys that no other shop writes, and increments a counter that all shops share."""

    def __init__(self, db: quorate.Client, inherited: dict[str, bytes] | None = None, *, deletes: bool = True) -> None:
        self.db = db
        self.live = dict(inherited or {})
        self.sold = 0
        self._deletes = deletes

    def __call__(self) -> None:
        orders, key = self.db.bucket("orders"), uuid4().hex
        orders.put(key, key)
        self.live[key] = key.encode()
        self.db.counter("sold").add(1)
        self.sold += 1
        if self._deletes:
            key = random.choice(list(self.live))
            assert orders.get_value(key) == self.live[key]
            if self.sold % 2:
                orders.delete(key)
                del self.live[key]
            else:
                self.live[key] += b"+"
                orders.put(key, self.live[key])


def check_shops(shops: list[Shop], *regions: Region) -> None:
    """Every region must have exactly what the shops have left."""
    wait_for_replication(regions[0])
    expected = {key.encode(): (value,) for shop in shops for key, value in shop.live.items()}
    for region in regions:
        assert {item.key: item.found.values for item in region.db.bucket("orders").scan(values=True)} == expected
        assert region.db.counter("sold").get() == sum(shop.sold for shop in shops)


def fill(
    region: Region, keys: int, value_bytes: int = 100, bucket: str = "default", **options: Any
) -> dict[str, bytes]:
    values = {uuid4().hex: random.randbytes(value_bytes) for _ in range(keys)}
    results = region.db.bucket(bucket).put_many(values, **options)
    assert not [result for result in results if isinstance(result, Exception)]
    return values


def missing(region: Region, values: dict[str, bytes], bucket: str = "default") -> int:
    """How many of the keys lack exactly their value."""
    results = region.db.bucket(bucket).get_many(list(values))
    return sum(not found or found.values != (value,) for found, value in zip(results, values.values(), strict=True))


@contextmanager
def watching(watch: quorate.Watch) -> Iterator[dict[bytes, bytes | None]]:
    """Yields the last value that the watch has shown for each key."""
    latest: dict[bytes, bytes | None] = {}
    with ThreadPoolExecutor(1) as pool, watch:
        reader = pool.submit(latest.update, ((change.key, change.value) for change in watch))
        yield latest
    reader.result()


class History:
    """Operations on a few strong keys, in the format of `tests/support/linearizable`."""

    def __init__(self, folder: Path) -> None:
        if not shutil.which("go"):
            pytest.skip("Porcupine needs Go (https://go.dev/doc/install)")
        self.errors: list[quorate.QuorateError] = []
        self._operations: list[dict[str, Any]] = []
        self._clients = count()
        self._checker = folder / "check"
        variables = os.environ | {"GOTOOLCHAIN": "local", "GOFLAGS": "-mod=readonly -buildvcs=false", "GOWORK": "off"}
        source = ROOT / "tests/support/linearizable"
        subprocess.run(["go", "build", "-o", self._checker], cwd=source, env=variables, check=True)

    def client(self, db: quorate.Client) -> Callable[[], None]:
        number, bucket = next(self._clients), db.bucket("strong", codec=quorate.codecs.text)

        def step() -> None:
            key, value = random.choice("abc"), uuid4().hex
            seen = self._record(number, key, "get", lambda: bucket.get_value(key, ""))
            if seen and random.random() < 0.6:
                self._record(number, key, "cas", lambda: bucket.compare_and_set(key, seen, value), value, seen)
            elif random.random() < 0.8:
                self._record(number, key, "put", lambda: bucket.put(key, value), value)
            else:
                self._record(number, key, "delete", lambda: bucket.delete(key))

        return step

    def check(self) -> None:
        assert self._verdict(self._operations) == 0, "\n".join(map(json.dumps, self._operations))
        # The same history must fail with one stale read at its end.
        first = next(each for each in self._operations if (each["kind"], each["outcome"]) == ("put", "done"))
        stale = first | {"kind": "get", "call": time.monotonic_ns(), "return": time.monotonic_ns()}
        assert self.errors or self._verdict([*self._operations, stale]) == 1

    def _record(
        self, client: int, key: str, kind: str, call: Callable[[], Any], value: str = "", expect: str = ""
    ) -> str:
        operation = {"client": client, "key": key, "kind": kind, "expect": expect, "call": time.monotonic_ns()}
        try:
            result, outcome = call(), "done"
            value = result if kind == "get" else value
        except quorate.ConflictError:
            assert kind == "cas"
            outcome = "conflict"
        except quorate.QuorateError as error:
            self.errors.append(error)
            if kind == "get" or not error.maybe_applied:
                return ""
            outcome = "unknown"
        self._operations.append(operation | {"return": time.monotonic_ns(), "value": value, "outcome": outcome})
        return value

    def _verdict(self, operations: list[dict[str, Any]]) -> int:
        lines = "\n".join(map(json.dumps, operations))
        return subprocess.run([self._checker], input=lines, text=True, check=False).returncode
