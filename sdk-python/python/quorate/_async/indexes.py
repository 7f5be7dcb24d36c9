"""Secondary indexes: queries by the fields of JSON values."""

from __future__ import annotations

from collections.abc import AsyncIterator

from quorate import _indexes, _native
from quorate._async.handle import AsyncHandle
from quorate._native import Scanned
from quorate._types import Duration, FieldValue, Level
from quorate.values import Page


class AsyncIndex[T = bytes](AsyncHandle):
    """A secondary index, created by `AsyncBucket.index` or `AsyncGroup.index`. Define it with `ensure_bucket`.

    A query matches the index's leading fields with `equal`, where `None` matches JSON's `null`. It may also bound the
    next field: `start` is the lowest value that is included and `end` the lowest that is not, in either direction.
    A bound of `None` is no bound.

    With `codecs.model`, pass values of the fields' types. A model stores a `datetime` or a `Decimal` as a string, and
    strings are compared as text: times must be in UTC, and a `Decimal` needs the stored digits and can't be a bound.

    A query finds every value that a majority of its owners has acknowledged, or fails. Its pages are not a snapshot.
    """

    __slots__ = ("_name",)

    def __init__(self, calls: _native.AsyncBucket, name: str) -> None:
        super().__init__(calls)
        self._name = name

    @property
    def name(self) -> str:
        """The index's name."""
        return self._name

    async def list(
        self,
        *equal: FieldValue,
        start: FieldValue = None,
        end: FieldValue = None,
        reverse: bool = False,
        limit: int = 100,
        after: str | None = None,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> Page[T]:
        """Lists up to `limit` matches (at most 1,000) with their values, in the order of the index's fields.

        For the next page, repeat the call with the page's `next` as `after`. A key appears once for each of its entries
        in the range, so an array can repeat it.
        """
        query = _indexes.query(equal, start, end, self._calls.codec)
        return await self._ended(self._calls.index_page(self._name, *query, after, limit, reverse, level, timeout))

    async def iterate(
        self,
        *equal: FieldValue,
        start: FieldValue = None,
        end: FieldValue = None,
        reverse: bool = False,
        page_size: int = 100,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> AsyncIterator[Scanned[T]]:
        """Iterates over the matches of all pages of `list`. `timeout` applies per page."""
        after = None
        while True:
            page = await self.list(
                *equal,
                start=start,
                end=end,
                reverse=reverse,
                limit=page_size,
                after=after,
                level=level,
                timeout=timeout,
            )
            for item in page.items:
                yield item
            if (after := page.next) is None:
                return

    async def count(
        self,
        *equal: FieldValue,
        start: FieldValue = None,
        end: FieldValue = None,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Counts the matches, at a cost in proportion to their number. `timeout` applies per page."""
        query = _indexes.query(equal, start, end, self._calls.codec)
        (count,) = await self._ended(self._calls.index_count(self._name, *query, level, timeout))
        return int(count)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._calls.name!r}, {self._name!r})"
