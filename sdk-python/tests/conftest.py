"""What the tests share: one real cluster of three nodes, clients of it, and a way to run coroutines."""

from __future__ import annotations

import asyncio
import itertools
import os
from collections.abc import Callable, Coroutine, Generator, Iterator
from contextlib import contextmanager
from typing import Any, TypeAlias, TypedDict, TypeVar

import pytest

import quorate
from quorate.testing import LocalCluster

T = TypeVar("T")

Run: TypeAlias = Callable[[Callable[[quorate.AsyncClient], Coroutine[Any, Any, T]]], T]


class Timeouts(TypedDict):
    timeout: float
    attempt_timeout: float
    connect_timeout: float


RUN_SECONDS = 180
"""Longer than any test takes, so that a hang is a failure."""

PATIENT: Timeouts = {"timeout": 120, "attempt_timeout": 30, "connect_timeout": 10}
"""Timeouts for clients of tests that are not about time, so that they do not depend on how busy the machine is."""

EXPIRING_SECONDS = 4.0
"""A timeout that is meant to expire, but only after the call's first step, which a busy machine may delay by seconds."""

NODE_SETTINGS: dict[str, str | float] = {"busy_poll": False}
"""Many tests run side by side. The testkit already gives each node one worker and one shard."""

_numbers = itertools.count()


@pytest.fixture(scope="session")
def cluster() -> Iterator[LocalCluster]:
    """Three nodes without faults."""
    with LocalCluster(nodes=3, settings={**NODE_SETTINGS, "buckets": '{strong={conflict_rule="strong"}}'}) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def db(cluster: LocalCluster) -> Iterator[quorate.Client]:
    """A blocking client that no test may close. Its timeouts are long, so that tests do not depend on how busy the machine is."""
    with quorate.connect(cluster.endpoints, **PATIENT) as client:
        yield client


@pytest.fixture
def key() -> str:
    """A key that no other test uses."""
    return f"key {next(_numbers)}"


@pytest.fixture
def run(cluster: LocalCluster) -> Run[Any]:
    """Runs a coroutine function with a client of its own."""

    def run(main: Callable[[quorate.AsyncClient], Coroutine[Any, Any, T]]) -> T:
        async def with_client() -> T:
            async with await quorate.connect_async(cluster.endpoints, **PATIENT) as client:
                return await asyncio.wait_for(main(client), RUN_SECONDS)

        return asyncio.run(with_client())

    return run


@contextmanager
def frozen(nodes: LocalCluster) -> Generator[None]:
    """While no node answers."""
    nodes.pause(0, 1, 2)
    try:
        yield
    finally:
        nodes.resume(0, 1, 2)


def scaled(full: int, least: int) -> int:
    """A count of repetitions or a size of load: `full` times QUORATE_PROOF (1 if unset), but at least `least`."""
    return max(least, round(full * float(os.environ.get("QUORATE_PROOF", "1"))))
