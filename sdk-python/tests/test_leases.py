"""A caller that reads in quick succession drives the connection itself. Nothing may depend on it going on."""

from __future__ import annotations

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

from conftest import Run

import quorate

READS = 200


def test_values_of_every_size_arrive_between_quick_reads_of_several_threads(db: quorate.Client, key: str) -> None:
    def read(size: int) -> None:
        value = bytes([size % 251]) * size
        db.put(f"{key} {size}", value, level="all")
        for turn in range(READS):
            assert db.get(key, level="one") is None
            if turn % 50 == 49:
                assert db.get_value(f"{key} {size}", level="one") == value

    # A caller's buffer has 64 KiB; the I/O thread takes over for larger replies.
    sizes = [1, 65_000, 65_537, 300_000]
    for threads in (1, len(sizes)):
        with ThreadPoolExecutor(threads) as pool:
            list(pool.map(read, sizes))


def test_calls_go_on_while_the_loop_is_blocked_or_a_read_is_cancelled(
    run: Run[None], db: quorate.Client, key: str
) -> None:
    async def main(client: quorate.AsyncClient) -> None:
        for turn in range(4):
            for _ in range(READS):
                await client.get(key, level="one")
            read = asyncio.create_task(client.get(key, level="one"))
            write = asyncio.create_task(client.put(f"{key} {turn}", "sent"))
            await asyncio.sleep(0)
            if turn % 2:
                read.cancel()
            block_until_stored(f"{key} {turn}")
            await asyncio.gather(write, asyncio.wait([read]))
            assert read.cancelled() or read.result() is None

    def block_until_stored(written: str) -> None:
        deadline = time.monotonic() + 60
        while db.get(written) is None:
            assert time.monotonic() < deadline, "the put was not sent"
            time.sleep(0.005)

    run(main)
