"""Locks in tasks that are cancelled. The shared scenarios have their ordinary use."""

from __future__ import annotations

import asyncio
import time

import pytest
from conftest import RUN_SECONDS, Run

import quorate


def test_a_lock_that_is_granted_to_a_cancelled_task_is_released(run: Run[None], db: quorate.Client, key: str) -> None:
    observer = db.bucket("strong")

    async def main(client: quorate.AsyncClient) -> None:
        task = asyncio.create_task(client.bucket("strong").lock(key, ttl=3600))
        await asyncio.sleep(0)
        # The loop is blocked, so the answer can't reach the task.
        end = time.monotonic() + RUN_SECONDS
        while not observer.exists(key):
            assert time.monotonic() < end
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    run(main)
    assert not observer.exists(key)


def test_a_cancelled_renewal_or_release_runs_to_its_end(run: Run[None], key: str) -> None:
    async def main(client: quorate.AsyncClient) -> None:
        strong = client.bucket("strong")
        lock = await strong.lock(key, ttl=3600)
        for call in (lock.renew, lock.release):
            assert lock.is_held
            task = asyncio.create_task(call())
            await asyncio.sleep(0)
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
        assert not await lock.wait_lost()
        assert not await strong.exists(key)

    run(main)
