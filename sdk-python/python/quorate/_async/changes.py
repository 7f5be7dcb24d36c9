"""Watches and change feeds."""

from __future__ import annotations

from collections import deque
from types import TracebackType
from typing import Self

from quorate import _contents, _native
from quorate._async.handle import AsyncHandle
from quorate._native import Scanned
from quorate._types import (
    T,
)
from quorate.values import Change


class _AsyncChanges[T = bytes](AsyncHandle):
    """The methods that watches and feeds share."""

    __slots__ = ("_changes", "_has_begun", "_is_closed", "_pages", "_token")

    def __init__(self, calls: _native.AsyncBucket, pages: _native.ScanPages, since: str | None) -> None:
        super().__init__(calls)
        self._pages = pages
        self._token = since or ""
        self._changes: deque[Scanned[T]] = deque()
        self._has_begun = self._is_closed = False

    @property
    def token(self) -> str:
        """The resume token. Pass it as `since` in any language; the most recent changes may be delivered again."""
        return self._token

    async def start(self) -> None:
        """Starts it if it has not started yet. Writes that begin after this call completes are not missed."""
        if not self._has_begun:
            await self._read()
            self._has_begun = True

    async def close(self) -> None:
        """Ends it, including any loop that is waiting for a change. `token` remains valid for resuming."""
        self._is_closed = True
        self._pages.end()

    async def _read(self) -> None:
        page = await self._ended(self._calls.scan_page(self._pages))
        self._pages.taken()
        self._changes.extend(page)
        if not page and not self._is_closed:
            self._token = self._pages.token()

    def __aiter__(self) -> Self:
        return self

    async def _next(self) -> Scanned[T]:
        await self.start()
        while not self._changes and not self._is_closed:
            await self._read()
        if self._is_closed:
            raise StopAsyncIteration
        change = self._changes.popleft()
        if not self._changes:
            self._token = self._pages.token()
        return change

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()


class AsyncWatch(_AsyncChanges[T]):
    """An endless iterator over changes, created by `AsyncBucket.watch`.

    A watch delivers every write that a majority of the key's owners acknowledged after the watch started. Delivery is
    at least once and ordered per key. The watch survives node failures and ring changes, and waits while too few owners
    are reachable.

    It never skips changes silently. After a gap it raises `UnavailableError` with the code `compacted`, unless `resync`
    is enabled. A value that the bucket's codec rejects raises `DecodeError`; iterating again continues after it.
    """

    __slots__ = ()

    async def __anext__(self) -> Change[T]:
        change = await self._next()
        return _contents.change(change, self._calls.codec is not None)


class AsyncFeed(_AsyncChanges[T]):
    """An endless iterator that keeps a copy of a bucket up to date, created by `AsyncBucket.changes`.

    The events of a key never go back, but they can repeat, and can skip intermediate values. Save `token` after
    handling an event. It stays valid for the bucket's retention time, through crashes and ring changes.
    """

    __slots__ = ()

    async def __anext__(self) -> _contents.TaggedFeedEvent[T]:
        return _contents.feed_event(await self._next())
