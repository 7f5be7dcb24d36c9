"""The client for one cluster."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Callable, Generator
from contextlib import suppress
from datetime import timedelta
from types import TracebackType
from typing import Any, Self, TypeVar, Unpack, overload

from quorate import _indexes
from quorate._async.bucket import AsyncBucket
from quorate._async.changes import AsyncWatch
from quorate._async.transaction import AsyncTransaction
from quorate._native import Scanned, Session
from quorate._types import (
    BucketDefaults,
    Compression,
    ConflictRule,
    Data,
    Duration,
    IndexFields,
    Level,
    Resolver,
    WhenFull,
)
from quorate.codecs import Codec
from quorate.errors import ForkedClientError, QuorateError
from quorate.values import BucketInfo, Ring, Stats

_V = TypeVar("_V")


class AsyncClient(AsyncBucket[bytes]):
    """A client for one cluster, created by `quorate.connect_async`. Its own methods use the URL's bucket, or `default`.

    The client sends each operation directly to an owner of its key and batches concurrent operations. Only a lazy
    client can be used in a child process after `fork`.

    One client per process is enough. It is safe to share between tasks, threads and event loops.
    """

    __slots__ = ()

    @overload
    def bucket(
        self,
        name: str,
        *,
        level: Level | None = None,
        codec: None = None,
        resolver: Resolver | None = None,
        **defaults: Unpack[BucketDefaults],
    ) -> AsyncBucket[bytes]: ...
    @overload
    def bucket(
        self,
        name: str,
        *,
        level: Level | None = None,
        codec: Codec[_V],
        resolver: Callable[[list[_V]], _V] | None = None,
        **defaults: Unpack[BucketDefaults],
    ) -> AsyncBucket[_V]: ...
    def bucket(
        self,
        name: str,
        *,
        level: Level | None = None,
        r: int | None = None,
        w: int | None = None,
        timeout: Duration | None = None,
        ttl: Duration | None = None,
        codec: Codec[Any] | None = None,
        resolver: Callable[[list[Any]], Any] | None = None,
        traceparent: str | None = None,
        session: Session | None = None,
        max_staleness: Duration | None = None,
    ) -> AsyncBucket[Any]:
        """Returns a handle to the named bucket, with default options for its calls.

        * `codec` converts values, also for `update`, the resolver, scans and watches; see `quorate.codecs`.
        * `resolver` merges concurrent values when `found.value` is accessed.
        * `traceparent` attaches the calls to an application trace (a W3C header value).
        * `session` provides read-your-writes and monotonic reads; see `Session`.
        * `max_staleness` serves reads from the client's cache if the entry is at most this old. Use it for
          hot keys that rarely change.

        >>> from quorate.resolvers import union_of_lines
        >>> carts = db.bucket("carts", level="quorum", resolver=union_of_lines)
        >>> stored = await carts.put("ann", "milk")
        >>> stored = await carts.put("ann", "bread", context=Context.EMPTY)
        >>> (await carts.get("ann")).value
        b'bread\\nmilk'
        """
        calls = self._calls.bucket(
            name, level, r, w, timeout, ttl, codec, resolver, traceparent, session, max_staleness
        )
        return AsyncBucket(calls)

    @overload
    async def ensure_bucket(
        self,
        name: str,
        *,
        conflict_rule: ConflictRule | None = None,
        level: Level | None = None,
        codec: None = None,
        max_bytes: int | str | None = None,
        when_full: WhenFull | None = None,
        compression: Compression | None = None,
        feed: Duration | str | None = None,
        deletion_protection: bool | None = None,
        indexes: IndexFields | None = None,
        group_indexes: IndexFields | None = None,
        resolver: Resolver | None = None,
        **defaults: Unpack[BucketDefaults],
    ) -> AsyncBucket[bytes]: ...
    @overload
    async def ensure_bucket(
        self,
        name: str,
        *,
        conflict_rule: ConflictRule | None = None,
        level: Level | None = None,
        codec: Codec[_V],
        max_bytes: int | str | None = None,
        when_full: WhenFull | None = None,
        compression: Compression | None = None,
        feed: Duration | str | None = None,
        deletion_protection: bool | None = None,
        indexes: IndexFields | None = None,
        group_indexes: IndexFields | None = None,
        resolver: Callable[[list[_V]], _V] | None = None,
        **defaults: Unpack[BucketDefaults],
    ) -> AsyncBucket[_V]: ...
    async def ensure_bucket(
        self,
        name: str,
        *,
        conflict_rule: ConflictRule | None = None,
        level: Level | None = None,
        max_bytes: int | str | None = None,
        when_full: WhenFull | None = None,
        compression: Compression | None = None,
        feed: Duration | str | None = None,
        deletion_protection: bool | None = None,
        indexes: IndexFields | None = None,
        group_indexes: IndexFields | None = None,
        codec: Codec[Any] | None = None,
        resolver: Callable[[list[Any]], Any] | None = None,
        **defaults: Unpack[BucketDefaults],
    ) -> AsyncBucket[Any]:
        """Creates a bucket unless it exists, and returns a handle like `bucket`. Every worker may call it at its start.

        `conflict_rule` and `level` are stored in the cluster, and only those that are given are compared. If the bucket
        has other properties, this raises `ConflictError`. Creating a bucket needs the `owner` permission.
        A bucket can't store `"each_quorum"` or `"atomic"`: set them on the client. The call fails until every node has
        confirmed a strong bucket.

        The storage options are applied to an existing bucket too. `max_bytes` is its quota on each node, as a number or
        a size such as `"2GiB"`; an operator's lower quota still applies. With `when_full="evict"`, nodes delete entries
        to stay within the quota, and refuse locks. `compression="zstd"` compresses the records on disk. `feed="1d"`
        enables the change feed with that retention, and `"off"` disables it. With `deletion_protection=True`, nodes
        refuse to empty or drop the bucket.

        `indexes` and `group_indexes` map the names of secondary indexes to their fields, and need JSON values; see
        `index`. The call adds those that are missing and waits until they are built. It never drops one.

        >>> names = await db.ensure_bucket("strong", conflict_rule="strong")
        """
        bucket: AsyncBucket[Any] = self.bucket(name, level=level, codec=codec, resolver=resolver, **defaults)
        specs = _indexes.specs(indexes, group_indexes, codec)
        size = None if max_bytes is None else str(max_bytes)
        retention = None if feed is None else str(feed.total_seconds() if isinstance(feed, timedelta) else feed)
        protection = None if deletion_protection is None else str(deletion_protection).lower()
        options = (size, when_full, compression, retention, protection)
        await self._ended(bucket._calls.ensure_bucket(conflict_rule, level, *options, specs))
        # The bucket has this level now. On the handle, it would turn off a client's each_quorum.
        return self.bucket(name, codec=codec, resolver=resolver, **defaults) if level == "quorum" else bucket

    def transaction(self, *, idempotency_key: Data | None = None) -> AsyncTransaction:
        """Begins to build a transaction: changes of several strong keys that take effect together or not at all.

        An `idempotency_key` makes the commit safe to repeat for a day, even from another process: a repeat has no
        effect, and reports the first outcome. Other actions under the same key are an error.

        >>> strong = db.bucket("strong")
        >>> order = db.transaction().put(strong, "order 17", "2 teas", if_absent=True)
        >>> await order.increment(strong, "teas sold", 2, maximum=100).commit()
        >>> await strong.get_value("teas sold")
        b'2'
        """
        return AsyncTransaction(self._calls, idempotency_key)

    async def buckets(self, *, timeout: Duration | None = None) -> list[BucketInfo]:
        """Lists the buckets that have properties of their own, evict or compress.

        It reads no keys, so it omits all other buckets.
        """
        (listed,) = await self._ended(self._calls.buckets(timeout))
        return [BucketInfo(**each) for each in json.loads(listed)]

    async def empty_bucket(self, name: str, *, timeout: Duration | None = None) -> int:
        """Deletes all keys and groups of a bucket, and returns the number of keys and items.

        It is not atomic, and is safe to repeat. `timeout` limits the whole call; the client's applies to each step.
        """
        (count,) = await self._ended(self.bucket(name)._calls.empty_bucket(timeout))
        return int(count)

    async def drop_bucket(self, name: str, *, timeout: Duration | None = None) -> None:
        """Like `empty_bucket`, and then resets the bucket's properties and storage options.

        A strong bucket stays strong.
        """
        await self._ended(self.bucket(name)._calls.drop_bucket(timeout))

    def scan_all(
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
    ) -> AsyncIterator[Scanned]:
        """Iterates over the keys of all buckets, and the items of their groups."""
        return self._pages(self._calls.scan_pages(segment, prefix, after, limit, values, True, level, r, n, timeout))

    def watch_all(
        self,
        prefix: Data | None = None,
        *,
        segment: tuple[int, int] | None = None,
        since: str | None = None,
        resync: bool = False,
        timeout: Duration | None = None,
    ) -> AsyncWatch:
        """Watches all buckets for changes."""
        return AsyncWatch(self._calls, self._calls.watch_pages(segment, prefix, since, resync, True, timeout), since)

    @property
    def ring(self) -> Ring:
        """The client's current ring layout. A lazy client has one after its first call.

        >>> len(db.ring.nodes)
        3
        """
        return self._calls.ring()

    async def stats(self) -> Stats:
        """Returns the client's statistics and its view of each node."""
        return await self._ended(self._calls.stats())

    async def ping(self) -> dict[str, float | QuorateError]:
        """Returns the round-trip time to each node in seconds, or its error, keyed by node name.

        >>> len(await db.ping())
        3
        """
        return await self._ended(self._calls.ping())

    async def close(self) -> None:
        """Closes the client. In-flight calls either complete or raise `ClientClosedError`.

        In a child process after `fork` this does nothing, so it is safe to leave a `with` block there.
        """
        with suppress(ForkedClientError):
            await self._ended(self._calls.close())

    def __await__(self) -> Generator[Any, None, Self]:
        """Returns the client, so that `connect_async` can be awaited with or without `lazy`."""
        yield from ()
        return self

    async def aclose(self) -> None:
        """Closes the client, for `contextlib.aclosing`."""
        await self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()
