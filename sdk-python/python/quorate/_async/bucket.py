"""Buckets: namespaces of keys, with default options for their calls."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from datetime import datetime

from quorate import _native
from quorate._async.changes import AsyncFeed
from quorate._async.group import AsyncGroup
from quorate._async.indexes import AsyncIndex
from quorate._async.keyspace import AsyncKeyspace
from quorate._async.ranking import AsyncRanking
from quorate._native import Scanned
from quorate._types import (
    Data,
    Duration,
    Level,
    T,
)
from quorate.values import IndexInfo


class AsyncBucket(AsyncKeyspace[T]):
    """A namespace of keys, with default options for its calls. Created by `AsyncClient.bucket`.

    Keys and values are `str` (encoded as UTF-8) or bytes-like (not arrays), and results are `bytes`. With a codec,
    values are of its type instead: `AsyncBucket[Product]`. Times are seconds or a `timedelta`. Options that a call
    omits come from the bucket:

    * `level`: the consistency level. One of `"one"`, `"available"` (the default: a majority, counting fallback nodes
      for unreachable owners), `"quorum"` (a majority of the owners), `"atomic"` (like quorum, and no later read returns
      an older value), `"each_quorum"` (writes wait for a majority in every region) or `"all"`.
    * `r`, `w`: the exact number of replicas for a read or a write.
    * `n`: use only the first `n` owners.
    * `timeout`: for the whole call, including retries.
    """

    __slots__ = ()

    @property
    def name(self) -> str:
        """The bucket's name."""
        return self._calls.name

    def group(self, name: Data, *, expires_at: datetime | None = None) -> AsyncGroup[T]:
        """Returns a handle to an ordered group, with this bucket's defaults and codec. It does not have to be created.

        With `expires_at`, everything that is written through the handle expires at that time, instead of after the
        bucket's `ttl`.

        >>> views = db.bucket("views", codec=quorate.codecs.text).group("ann")
        >>> results = await views.put_many({"10:00": "tea", "10:05": "jam"})
        >>> page = await views.list(reverse=True, values=True)
        >>> [item.value for item in page.items]
        ['jam', 'tea']
        """
        return AsyncGroup(self._calls.group(name, expires_at))

    def index(self, name: str) -> AsyncIndex[T]:
        """Returns a handle to a secondary index, with this bucket's defaults and codec. It also covers groups' items.

        >>> orders = await db.ensure_bucket("purchases", codec=quorate.codecs.json, indexes={"mine": ["user", "at"]})
        >>> stored = await orders.put("order-1", {"user": "ann", "at": 17})
        >>> page = await orders.index("mine").list("ann", reverse=True, limit=20)
        >>> [item.key for item in page.items]
        [b'order-1']
        """
        return AsyncIndex(self._calls, name)

    async def indexes(self, *, timeout: Duration | None = None) -> list[IndexInfo]:
        """Lists this bucket's indexes and group indexes by name, with the progress of their builds."""
        (listed,) = await self._ended(self._calls.indexes(timeout))
        return [IndexInfo(fields=tuple(each.pop("fields")), **each) for each in json.loads(listed)]

    async def drop_index(self, name: str, *, timeout: Duration | None = None) -> None:
        """Drops an index or a group index, and keeps the values. It needs the `owner` permission."""
        await self._ended(self._calls.drop_index(name, timeout))

    def changes(
        self,
        since: str | None = None,
        *,
        existing: bool = True,
        segment: tuple[int, int] | None = None,
        timeout: Duration | None = None,
    ) -> AsyncFeed[T]:
        """Reads this bucket's change feed, including the items of its groups. Enable the feed with `ensure_bucket`.

        `since` is the `token` of an earlier feed. Without one, the feed begins with the existing values, or from now if
        `existing` is false. `segment=(index, total)` reads one of `total` disjoint parts of the bucket. `timeout`
        applies to starting the feed. A `with` block starts the feed and closes it.
        """
        return AsyncFeed(self._calls, self._calls.feed_pages(since, existing, segment, timeout), since)

    def ranking(self, name: Data, *, expires_at: datetime | None = None) -> AsyncRanking:
        """Returns a handle to a ranking. It does not have to be created, and needs a bucket with siblings.

        With `expires_at`, it expires as a whole, like a `group`.

        >>> sold = db.bucket("sales", level="all").ranking("sold")
        >>> stored = await sold.add("tea", 2)
        >>> await sold.top(10)
        [('tea', 2)]
        """
        return AsyncRanking(self._calls.group(name, expires_at))

    def scan(
        self,
        *,
        prefix: Data | None = None,
        segment: tuple[int, int] | None = None,
        after: str | None = None,
        limit: int | None = None,
        values: bool = False,
        level: Level | None = None,
        r: int | None = None,
        n: int | None = None,
        timeout: Duration | None = None,
    ) -> AsyncIterator[Scanned[T]]:
        """Iterates over this bucket's keys in ring order, optionally with their values. `timeout` applies per page.

        The nodes send only keys that start with `prefix`, but still walk all of them; to list a few keys among many,
        use a `group`. The scan ends after `limit` keys. To resume it, pass the `cursor` of its last key as `after`.
        `segment=(index, total)` scans one of `total` disjoint parts of the keys, counted from 0.

        >>> stored = await db.bucket("planets").put("mars", "red")
        >>> [each.key async for each in db.bucket("planets").scan()]
        [b'mars']
        """
        return self._pages(self._calls.scan_pages(segment, prefix, after, limit, values, False, level, r, n, timeout))

    async def _pages(self, pages: _native.ScanPages) -> AsyncIterator[Scanned[T]]:
        while page := await self._ended(self._calls.scan_page(pages)):
            for scanned in page:
                yield scanned

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r})"
