"""Groups: items that share a partition, and can be listed in order."""

from __future__ import annotations

from collections.abc import AsyncIterator

from quorate._async.indexes import AsyncIndex
from quorate._async.keyspace import AsyncKeyspace
from quorate._native import Scanned
from quorate._types import (
    Data,
    Duration,
    Level,
    T,
)
from quorate.values import Page


class AsyncGroup(AsyncKeyspace[T]):
    """Items that share a partition and can be listed in byte order of their sort keys. Created by `AsyncBucket.group`.

    A group has the methods of a bucket, whose keys are the sort keys. Its items are separate from the bucket's plain
    keys.
    """

    __slots__ = ()

    @property
    def name(self) -> bytes:
        """The group's name."""
        return self._calls.group_name

    @property
    def bucket_name(self) -> str:
        """The name of the group's bucket."""
        return self._calls.name

    async def list(
        self,
        *,
        prefix: Data | None = None,
        start: Data | None = None,
        end: Data | None = None,
        after: str | None = None,
        limit: int = 100,
        reverse: bool = False,
        values: bool = False,
        level: Level | None = None,
        r: int | None = None,
        timeout: Duration | None = None,
    ) -> Page[T]:
        """Lists up to `limit` items (at most 1,000) in the order of their sort keys, optionally with their values.

        `start` is the lowest sort key that is included and `end` the lowest that is not, in either direction. For the
        next page, repeat the call with the page's `next` as `after`. Only `next` says whether a page is the last.
        """
        return await self._ended(
            self._calls.list_page(prefix, start, end, after, limit, reverse, values, level, r, timeout)
        )

    async def iterate(
        self,
        *,
        prefix: Data | None = None,
        start: Data | None = None,
        end: Data | None = None,
        reverse: bool = False,
        values: bool = False,
        page_size: int = 100,
        level: Level | None = None,
        r: int | None = None,
        timeout: Duration | None = None,
    ) -> AsyncIterator[Scanned[T]]:
        """Iterates over the items of all pages of `list`. `timeout` applies per page."""
        after = None
        while True:
            page: Page[T] = await self._ended(
                self._calls.list_page(prefix, start, end, after, page_size, reverse, values, level, r, timeout)
            )
            for item in page.items:
                yield item
            if (after := page.next) is None:
                return

    def index(self, name: str) -> AsyncIndex[T]:
        """Returns a handle that queries this group's items with one of the bucket's `group_indexes`."""
        return AsyncIndex(self._calls, name)

    async def count(self, *, level: Level | None = None, timeout: Duration | None = None) -> int:
        """Counts the items, at a cost in proportion to their number. `timeout` applies per page."""
        (count,) = await self._ended(self._calls.group_count(level, timeout))
        return int(count)

    async def trim(self, *, keep_last: int, level: Level | None = None, timeout: Duration | None = None) -> int:
        """Like `clear`, but keeps the `keep_last` items with the highest sort keys. Returns how many it deleted."""
        if isinstance(keep_last, bool):
            raise TypeError("keep_last: expected an integer, not bool")
        (deleted,) = await self._ended(self._calls.group_trim(keep_last, level, timeout))
        return int(deleted)

    async def clear(self, *, level: Level | None = None, timeout: Duration | None = None) -> int:
        """Deletes all items, and returns their number. It is not atomic, and `timeout` applies per page."""
        (deleted,) = await self._ended(self._calls.group_clear(level, timeout))
        return int(deleted)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.bucket_name!r}, {self.name!r})"
