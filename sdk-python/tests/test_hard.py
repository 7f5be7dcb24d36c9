"""The client at its limits, against real nodes: large values, ten thousand calls at once, paused nodes, thousands of cancelled
calls, and hostile or careless programs. Every call ends by its deadline with the right error. What becomes of
processes and threads is in ``test_hard_process.py``; the same tests for Rust are in ``tests/clients/rust/endurance.rs``.
"""

from __future__ import annotations

import asyncio
import hashlib
import random
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from typing import Any

import pattern
import pytest

import quorate
from conftest import EXPIRING_SECONDS, NODE_SETTINGS, PATIENT, frozen, scaled
from quorate.testing import LocalCluster

CALLS = scaled(10_000, 2_500)
"""Calls at the same time: several times what a client lets under way at once, so that most of them wait in its queue."""

LATE_SECONDS = 60.0
"""How late a call may end: the machine may be busy, and a call that hangs on a paused node would never end."""

LONG_SECONDS = 120.0
"""A timeout that no test should reach."""

ENDS = (quorate.TimeoutError, quorate.UnavailableError, quorate.QuorumTimeoutError, quorate.ConnectionError)
"""How calls may end that no node answers."""


@pytest.fixture(scope="module")
def nodes() -> Iterator[LocalCluster]:
    """Three nodes for this file, which pauses them."""
    with LocalCluster(nodes=3, settings=NODE_SETTINGS) as cluster:
        yield cluster


def noise(length: int) -> bytes:
    """Random bytes, so that a value that is cut or shifted differs."""
    return random.Random(length).randbytes(length)


def in_threads(count: int, work: Callable[[int], Any]) -> list[Any]:
    """The result of each thread; an error of one is raised here."""
    results: list[Any] = [None] * count
    errors: list[BaseException] = []

    def run(at: int) -> None:
        try:
            results[at] = work(at)
        except BaseException as error:
            errors.append(error)

    threads = [threading.Thread(target=run, args=(at,)) for at in range(count)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if errors:
        raise errors[0]
    return results


async def until_idle(db: quorate.AsyncClient) -> quorate.Stats:
    """Waits until this client has no operation under way or waiting."""
    deadline = time.monotonic() + LONG_SECONDS
    while True:
        stats = await db.stats()
        if stats.in_flight + stats.waiting == 0:
            return stats
        assert time.monotonic() < deadline, f"calls are left: {stats}"
        await asyncio.sleep(0.02)


@pytest.mark.parametrize("length", [0, 1, 16_384, 16_385, 256 << 10, 1 << 20])
def test_large_values_come_back_as_they_were(nodes: LocalCluster, length: int) -> None:
    value = noise(length)
    with quorate.connect(nodes.endpoints, **PATIENT) as db:
        db.put(f"size {length}", value, level="all")
        for level in ("one", "quorum", "all"):
            found = db.get(f"size {length}", level=level)
            assert found is not None and hashlib.sha256(found.value).digest() == hashlib.sha256(value).digest()

    async def main() -> None:
        async with await quorate.connect_async(nodes.endpoints, **PATIENT) as db:
            await asyncio.gather(*(db.put(f"size {length} {at}", value) for at in range(16)))
            found = await asyncio.gather(*(db.get(f"size {length} {at}") for at in range(16)))
            assert all(each is not None and each.value == value for each in found)

    asyncio.run(main())


def test_ten_thousand_awaited_calls_are_all_answered(nodes: LocalCluster) -> None:
    async def main() -> None:
        # An attempt may take as long as the call: the test checks that all are answered, however busy the machine is.
        connecting = quorate.connect_async(nodes.endpoints, timeout=LONG_SECONDS, attempt_timeout=LONG_SECONDS)
        async with await connecting as db:
            await asyncio.gather(*(db.put(f"many {at}", str(at)) for at in range(CALLS)))
            found = await asyncio.gather(*(db.get(f"many {at}", level="quorum") for at in range(CALLS)))
            assert [each.value for each in found if each] == [str(at).encode() for at in range(CALLS)]
            await until_idle(db)

    asyncio.run(main())


def test_hundreds_of_threads_share_a_client(nodes: LocalCluster) -> None:
    with quorate.connect(nodes.endpoints, **PATIENT) as db:
        before = threading.active_count()
        threads = scaled(500, 100)

        def work(at: int) -> int:
            return sum(db.put(f"thread {at}", str(number)).siblings == 1 for number in range(20))

        assert sum(in_threads(threads, work)) == 20 * threads
        assert threading.active_count() == before
        assert db.stats().in_flight == 0


def test_ten_thousand_awaited_calls_to_frozen_nodes_end_by_their_deadline(nodes: LocalCluster) -> None:
    timeout = 1.0

    async def call(db: quorate.AsyncClient, at: int) -> tuple[float, quorate.QuorateError]:
        began = time.monotonic()
        try:
            await (db.put(f"frozen {at}", "value") if at % 2 else db.get("frozen", level="quorum"))
        except ENDS as error:
            assert at % 2 or not error.maybe_applied
            return time.monotonic() - began, error
        raise AssertionError("nobody could have answered")

    async def main() -> None:
        async with await quorate.connect_async(nodes.endpoints, timeout=timeout, connect_timeout=10) as db:
            await db.put("frozen", "value", level="all", timeout=LONG_SECONDS)
            with frozen(nodes):
                # On a busy machine all the others may time out before they are sent.
                sent = asyncio.create_task(db.put("frozen", "value", timeout=EXPIRING_SECONDS))
                ended = await asyncio.gather(*(call(db, at) for at in range(CALLS)))
                with pytest.raises(ENDS) as unanswered:
                    await sent
            latest = max(seconds for seconds, _ in ended)
            print(f"the latest of {CALLS} calls of {timeout} s ended after {latest:.3f} s")
            assert latest <= timeout + LATE_SECONDS
            assert unanswered.value.maybe_applied
            await until_idle(db)

    asyncio.run(main())
    recover(nodes)


def test_threads_that_wait_for_frozen_nodes_end_by_their_deadline(nodes: LocalCluster) -> None:
    timeout = 0.7
    with quorate.connect(nodes.endpoints, timeout=timeout, connect_timeout=10) as db:
        db.put("frozen", "value", level="all", timeout=LONG_SECONDS)

        def work(at: int) -> float:
            began = time.monotonic()
            with pytest.raises(ENDS):
                if at % 3 == 0:
                    db.get("frozen", level="quorum")
                elif at % 3 == 1:
                    db.update("frozen", lambda values: b"".join(values))
                else:
                    list(db.scan())
            return time.monotonic() - began

        with frozen(nodes):
            latest = max(in_threads(60, work))
            results = db.get_many([f"frozen {at}" for at in range(1000)], return_errors=True)
        print(f"the latest of 60 threads that had {timeout} s ended after {latest:.3f} s")
        assert latest <= timeout + LATE_SECONDS
        assert len(results) == 1000 and all(isinstance(result, ENDS) for result in results)
    recover(nodes)


def recover(nodes: LocalCluster) -> None:
    """Waits until the nodes can reach each other again, so that this test does not affect the next one."""
    with quorate.connect(nodes.endpoints, **PATIENT) as db:
        deadline = time.monotonic() + LONG_SECONDS
        while True:
            try:
                db.put("recovered", "value", level="all")
                return
            except quorate.QuorateError:
                assert time.monotonic() < deadline
                time.sleep(0.05)


def test_a_storm_of_cancelled_tasks_leaves_nothing(nodes: LocalCluster) -> None:
    async def main() -> None:
        async with await quorate.connect_async(nodes.endpoints, **PATIENT) as db:
            chance = random.Random(7)
            for number in range(scaled(20, 4)):
                # In the first round no put can end before it is cancelled; in the others, answers race with that.
                with frozen(nodes) if number == 0 else nullcontext():
                    tasks = [asyncio.ensure_future(db.put(f"storm {at % 50}", str(at))) for at in range(1000)]
                    await asyncio.sleep(0.0005 * number)
                    cancelled = [task for task in tasks if chance.random() < 0.9 and task.cancel()]
                    await asyncio.gather(*cancelled, return_exceptions=True)
                    if number == 0:
                        assert (await db.stats()).cancelled == len(cancelled) > 0
                ended = await asyncio.gather(*tasks, return_exceptions=True)
                assert all(isinstance(each, (quorate.Stored, asyncio.CancelledError)) for each in ended)
            stats = await until_idle(db)
            assert stats.failed == 0
            assert (await db.put("storm", "is over")).siblings >= 1

    asyncio.run(main())
    recover(nodes)


def test_a_batch_of_a_hundred_thousand_keys_is_answered_in_order(nodes: LocalCluster) -> None:
    keys = [f"batch {at}" for at in range(scaled(100_000, 5_000))]
    with quorate.connect(nodes.endpoints, **PATIENT) as db:
        stored = db.put_many(((key, key) for key in keys), level="quorum")
        assert len(stored) == len(keys) and all(isinstance(each, quorate.Stored) for each in stored)
        found = db.get_many(keys, level="quorum")
        assert [isinstance(each, quorate.Found) and each.value.decode() for each in found] == keys


def test_hundreds_of_updates_of_one_key_at_once_lose_nothing(nodes: LocalCluster) -> None:
    count = scaled(200, 40)

    def written(db: quorate.Client, key: str) -> list[int]:
        db.update(key, lambda seen: pattern.union("0", seen), level="quorum")
        found = db.get(key, level="quorum")
        assert found is not None
        return sorted(map(int, found.value.split(b",")))

    async def in_tasks() -> None:
        async with await quorate.connect_async(nodes.endpoints, **PATIENT) as db:

            async def add(at: int) -> quorate.Stored:
                return await db.update("of tasks", lambda seen: pattern.union(str(at), seen))

            await asyncio.gather(*map(add, range(count)))

    asyncio.run(in_tasks())
    with quorate.connect(nodes.endpoints, **PATIENT) as db:
        in_threads(count, lambda at: db.update("of threads", lambda seen: pattern.union(str(at), seen)))
        assert written(db, "of tasks") == written(db, "of threads") == list(range(count))


def test_a_buffer_that_changes_after_the_call_changes_nothing(nodes: LocalCluster) -> None:
    async def main() -> None:
        async with await quorate.connect_async(nodes.endpoints, **PATIENT) as db:
            for length in (100, 16_385, 1 << 20):
                key, value = bytearray(b"changing %d" % length), bytearray(noise(length))
                expected_key, expected = bytes(key), bytes(value)
                task = asyncio.ensure_future(db.put(key, value))
                await asyncio.sleep(0)
                key[:] = bytes(len(key))
                value[:] = bytes(length)
                # A buffer that is still in use could not shrink.
                value.clear()
                await task
                found = await db.get(expected_key)
                assert found is not None and found.value == expected

    asyncio.run(main())


class Odd(Exception):
    """What a careless callback raises."""


@pytest.mark.parametrize("raised", [Odd("merge"), KeyboardInterrupt(), SystemExit(3), RecursionError(), MemoryError()])
def test_what_a_merge_raises_comes_out_and_nothing_is_written(nodes: LocalCluster, raised: BaseException) -> None:
    def merge(values: list[bytes]) -> bytes:
        raise raised

    with quorate.connect(nodes.endpoints, **PATIENT) as db:
        db.put("merged", "before", level="all")
        with pytest.raises(type(raised)) as seen:
            db.update("merged", merge)
        assert seen.value is raised
        found = db.get("merged", level="quorum")
        assert found is not None and found.value == b"before"
        # The exception still refers to the frame of that update, which must not keep others waiting.
        assert db.update("merged", lambda _: b"next").siblings == 1


def test_a_merge_may_use_the_client_and_may_never_end_by_itself(nodes: LocalCluster) -> None:
    with quorate.connect(nodes.endpoints, **PATIENT) as db:

        def merge(values: list[bytes]) -> bytes:
            db.put("inner", b"x" * len(values))
            return db.update("deeper", lambda inner: b"".join(inner) + b"y").receipt.epoch.to_bytes(8, "big")

        assert db.update("outer", merge).siblings == 1

        def endless(values: list[bytes]) -> bytes:
            return endless(values)

        with pytest.raises(RecursionError):
            db.update("outer", endless)

    async def main() -> None:
        async with await quorate.connect_async(nodes.endpoints, **PATIENT) as db:

            async def merge(values: list[bytes]) -> bytes:
                await db.put("inner", "value")
                return b"merged"

            assert (await db.update("outer", merge)).siblings == 1

            async def cancelled(values: list[bytes]) -> bytes:
                raise asyncio.CancelledError

            with pytest.raises(asyncio.CancelledError):
                await db.update("outer", cancelled)
            await until_idle(db)

    asyncio.run(main())


@pytest.mark.parametrize("merged", [None, 7, object(), ["bytes"], "\ud800"])
def test_a_merge_that_gives_no_value_is_refused(nodes: LocalCluster, merged: Any) -> None:
    with quorate.connect(nodes.endpoints, **PATIENT) as db, pytest.raises((TypeError, ValueError)):
        db.update("merged", lambda values: merged)


def test_a_resolver_that_raises_or_recurses_hurts_only_its_own_call(nodes: LocalCluster) -> None:
    with quorate.connect(nodes.endpoints, **PATIENT) as db:

        def endless(values: Any) -> bytes:
            return endless(values)

        bucket = db.bucket("hard", resolver=endless)
        for value in ("one", "two"):
            bucket.put("key", value, context=quorate.Context.EMPTY)
        found = bucket.get("key")
        assert found is not None and found.is_conflict and len(found.values) == 2
        for _ in range(3):
            with pytest.raises(RecursionError):
                found.value
        assert db.get("no such key") is None


def test_an_iterable_that_fails_or_calls_back_is_no_trouble(nodes: LocalCluster) -> None:
    with quorate.connect(nodes.endpoints, **PATIENT) as db:

        def failing() -> Iterator[tuple[str, str]]:
            yield "failing", "value"
            raise Odd("entries")

        with pytest.raises(Odd):
            db.put_many(failing())

        def calling() -> Iterator[str]:
            for at in range(10):
                db.put(f"calling {at}", str(at))
                yield f"calling {at}"

        assert all(isinstance(each, quorate.Found) for each in db.get_many(calling()))
        assert db.get_many([]) == db.put_many({}) == db.delete_many([]) == []
        with pytest.raises(TypeError):
            db.get_many([b"key", None])  # type: ignore[list-item]  # pyright: ignore


def test_timeouts_of_every_size_are_kept_to(nodes: LocalCluster) -> None:
    with quorate.connect(nodes.endpoints, **PATIENT) as db:
        db.put("key", "value", level="all")
        # Longer than any clock can hold, and shorter than it can measure.
        for timeout in (1e3, 1e9, 1e18, 1e300, float("inf")):
            try:
                assert db.get("key", timeout=timeout) is not None
            except (ValueError, OverflowError):
                assert timeout > 1e9
        for timeout in (0.0, 1e-300, 1e-9, 1e-6):
            try:
                db.get("key", timeout=timeout)
            except (quorate.TimeoutError, ValueError):
                pass
