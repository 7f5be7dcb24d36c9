"""The client for asyncio. The blocking client in `_sync.py` is generated from this file by `tools/sync_twin.py`: change this one.

This file and the native module only convert arguments and results, and wait; all decisions are made in the Rust client. A call gets a
future from the native module and awaits it; when the task is cancelled, so is the operation.
"""

from __future__ import annotations

import json
from asyncio import CancelledError, Future, timeout
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterable
from contextlib import suppress
from datetime import datetime, timedelta
from inspect import isawaitable
from types import TracebackType
from typing import Any, Generic, Literal, Self, TypeVar, Unpack, overload

from quorate import _contents, _native
from quorate._async_datatypes import AsyncCounter, AsyncMap, AsyncSet
from quorate._async_ranking import AsyncRanking
from quorate._native import Absent, Context, Found, Scanned, Session, Stored, Updated
from quorate._types import AsyncMerge, BucketDefaults, Compression, ConflictRule, Data, Duration, Entries, EntriesOf, Level, Resolver, T, UpdateAction, WhenFull
from quorate.codecs import Codec
from quorate.errors import ForkedClientError, InvalidRequestError, QuorateError
from quorate.values import BucketInfo, Change, Explanation, Page, Ring, Stats

_V = TypeVar("_V")
_R = TypeVar("_R")


class _AsyncKeyspace(Generic[T]):
    """The methods that buckets and groups share."""

    __slots__ = ("__weakref__", "_calls")

    _calls: _native.AsyncBucket

    def __init__(self, calls: _native.AsyncBucket) -> None:
        self._calls = calls

    async def get(
        self,
        key: Data,
        *,
        renew: Duration | None = None,
        level: Level | None = None,
        r: int | None = None,
        n: int | None = None,
        timeout: Duration | None = None,
    ) -> Found[T] | None:
        """Reads a key. Returns its values and their context, or `None` if it has no value.

        `renew` gives a sliding expiry: once less than half of it is left, the read also performs a `touch`. A renewal
        that fails does not fail the read.

        >>> stored = await db.put("greeting", "hello")
        >>> found = await db.get("greeting")
        >>> found.value
        b'hello'
        >>> await db.get("no such key") is None
        True
        """
        call = self._calls.get(key, renew, level, r, n, timeout)
        try:
            return await call
        except (CancelledError, GeneratorExit):
            self._calls.withdraw(call)
            raise

    @overload
    async def get_value(
        self, key: Data, default: None = None, *, renew: Duration | None = None, level: Level | None = None,
        r: int | None = None, n: int | None = None, timeout: Duration | None = None,
    ) -> T | None: ...
    @overload
    async def get_value(
        self, key: Data, default: T, *, renew: Duration | None = None, level: Level | None = None,
        r: int | None = None, n: int | None = None, timeout: Duration | None = None,
    ) -> T: ...
    @overload
    async def get_value(
        self, key: Data, default: _V, *, renew: Duration | None = None, level: Level | None = None,
        r: int | None = None, n: int | None = None, timeout: Duration | None = None,
    ) -> T | _V: ...
    async def get_value(
        self,
        key: Data,
        default: object = None,
        *,
        renew: Duration | None = None,
        level: Level | None = None,
        r: int | None = None,
        n: int | None = None,
        timeout: Duration | None = None,
    ) -> object:
        """Like `get`, but returns only the value, or `default` if there is none.

        >>> await db.bucket("settings", codec=quorate.codecs.json).get_value("limit", 10)
        10
        """
        found = await self._ended(self._calls.get(key, renew, level, r, n, timeout))
        return default if found is None else found.value

    async def lookup(
        self,
        key: Data,
        *,
        level: Level | None = None,
        r: int | None = None,
        n: int | None = None,
        timeout: Duration | None = None,
    ) -> Found[T] | Absent:
        """Reads a key and returns a context even if it has no value. A put with that context replaces exactly what was
        read.

        >>> absent = await db.lookup("a new key")
        >>> stored = await db.put("a new key", "1", context=absent.context)
        >>> (await db.lookup("a new key")).value
        b'1'
        """
        call = self._calls.lookup(key, level, r, n, timeout)
        try:
            return await call
        except (CancelledError, GeneratorExit):
            self._calls.withdraw(call)
            raise

    async def exists(
        self,
        key: Data,
        *,
        level: Level | None = None,
        r: int | None = None,
        n: int | None = None,
        timeout: Duration | None = None,
    ) -> bool:
        """Checks whether a key has a value, without transferring the value.

        >>> await db.exists("no such key")
        False
        """
        call = self._calls.exists(key, level, r, n, timeout)
        try:
            return await call
        except (CancelledError, GeneratorExit):
            self._calls.withdraw(call)
            raise

    @overload
    async def put(
        self: _AsyncKeyspace[bytes], key: Data, value: Data, *, context: Context | None = None,
        ttl: Duration | None = None, expires_at: datetime | None = None, level: Level | None = None,
        w: int | None = None, n: int | None = None, timeout: Duration | None = None,
    ) -> Stored: ...
    @overload
    async def put(
        self, key: Data, value: T, *, context: Context | None = None, ttl: Duration | None = None,
        expires_at: datetime | None = None, level: Level | None = None, w: int | None = None, n: int | None = None,
        timeout: Duration | None = None,
    ) -> Stored: ...
    async def put(
        self,
        key: Data,
        value: object,
        *,
        context: Context | None = None,
        ttl: Duration | None = None,
        expires_at: datetime | None = None,
        level: Level | None = None,
        w: int | None = None,
        n: int | None = None,
        timeout: Duration | None = None,
    ) -> Stored:
        """Writes a value, which expires after `ttl` or at `expires_at` if one is given. `expires_at` needs a time zone.

        With the `context` of a read or an earlier put, it replaces exactly the versions that the context covers.
        Without one, it replaces the versions that the coordinator currently holds. With `Context.EMPTY`, it replaces
        nothing and adds a sibling.

        >>> stored = await db.put("colour", "red")
        >>> stored = await db.put("colour", "blue", context=stored.context)
        >>> stored.siblings
        1
        """
        call = self._calls.put(key, value, context, ttl, expires_at, level, w, n, timeout)
        try:
            return await call
        except (CancelledError, GeneratorExit):
            self._calls.withdraw(call)
            raise

    async def touch(self, key: Data, ttl: Duration, *, timeout: Duration | None = None) -> bool:
        """Extends a key's life to at least `ttl` from now. Returns whether the key has a value.

        It never shortens a TTL or gives one to a value that has none; `expire` does. It writes no new version, so
        contexts stay valid, watches see no change, and a concurrent delete or put wins. It needs a majority of the
        key's owners at every consistency level.

        >>> stored = await db.put("login", "ann", ttl=60)
        >>> await db.touch("login", 1800)
        True
        """
        return await self._ended(self._calls.touch(ttl, key, timeout))

    async def expire(self, key: Data, ttl: Duration | None, *, timeout: Duration | None = None) -> bool:
        """Makes a key expire `ttl` from now, or never for `None`. Returns whether the key has a value.

        Extending or removing a TTL is a `touch`. Setting or shortening one is a write, which is atomic in a
        strong bucket and merges for a counter, set or map. For other values, it needs cluster version 4, and a
        concurrent put or delete wins.

        >>> stored = await db.put("code", "4711")
        >>> await db.expire("code", 60)
        True
        """
        return await self._ended(self._calls.expire(key, ttl, timeout))

    async def delete(
        self,
        key: Data,
        *,
        context: Context | None = None,
        level: Level | None = None,
        w: int | None = None,
        n: int | None = None,
        timeout: Duration | None = None,
    ) -> Stored:
        """Deletes a key.

        With the `context` of a read, it deletes exactly the versions that were read. Without one, it deletes those that
        a read at the same consistency level would return.

        >>> stored = await db.put("draft", "...")
        >>> stored = await db.delete("draft", context=stored.context)
        >>> await db.exists("draft")
        False
        """
        call = self._calls.delete(key, context, level, w, n, timeout)
        try:
            return await call
        except (CancelledError, GeneratorExit):
            self._calls.withdraw(call)
            raise

    @overload
    async def get_many(  # pyright: ignore[reportOverlappingOverload] (lists are invariant)
        self, keys: Iterable[Data], *, return_errors: Literal[False] = False, raise_errors: Literal[True] = True,
        level: Level | None = None, r: int | None = None, n: int | None = None, timeout: Duration | None = None,
    ) -> list[Found[T] | None]: ...
    @overload
    async def get_many(
        self, keys: Iterable[Data], *, return_errors: bool = False, raise_errors: bool = True,
        level: Level | None = None, r: int | None = None, n: int | None = None, timeout: Duration | None = None,
    ) -> list[Found[T] | None | QuorateError]: ...
    async def get_many(
        self,
        keys: Iterable[Data],
        *,
        return_errors: bool = False,
        raise_errors: bool = True,
        level: Level | None = None,
        r: int | None = None,
        n: int | None = None,
        timeout: Duration | None = None,
    ) -> list[Any]:
        """Reads multiple keys. Returns one result per key, in input order: the values or `None`.

        If any read fails, raises a `QuorateError` that has all `results`. With `return_errors`, returns those instead.
        `raise_errors=False` is its former name.

        >>> stored = await db.put("one", "1")
        >>> one, two = await db.get_many(["one", "no such key"])
        >>> one.value, two
        (b'1', None)
        """
        return await self._ended(self._calls.get_many(keys, return_errors or not raise_errors, level, r, n, timeout))

    @overload
    async def put_many(  # pyright: ignore[reportOverlappingOverload] (lists are invariant)
        self: _AsyncKeyspace[bytes], entries: Entries, *, return_errors: Literal[False] = False,
        ttl: Duration | None = None, level: Level | None = None, w: int | None = None, n: int | None = None,
        timeout: Duration | None = None,
    ) -> list[Stored]: ...
    @overload
    async def put_many(  # pyright: ignore[reportOverlappingOverload]
        self, entries: EntriesOf[T], *, return_errors: Literal[False] = False, ttl: Duration | None = None,
        level: Level | None = None, w: int | None = None, n: int | None = None, timeout: Duration | None = None,
    ) -> list[Stored]: ...
    @overload
    async def put_many(
        self: _AsyncKeyspace[bytes], entries: Entries, *, return_errors: bool, ttl: Duration | None = None,
        level: Level | None = None, w: int | None = None, n: int | None = None, timeout: Duration | None = None,
    ) -> list[Stored | QuorateError]: ...
    @overload
    async def put_many(
        self, entries: EntriesOf[T], *, return_errors: bool, ttl: Duration | None = None, level: Level | None = None,
        w: int | None = None, n: int | None = None, timeout: Duration | None = None,
    ) -> list[Stored | QuorateError]: ...
    async def put_many(
        self,
        entries: object,
        *,
        return_errors: bool = False,
        ttl: Duration | None = None,
        level: Level | None = None,
        w: int | None = None,
        n: int | None = None,
        timeout: Duration | None = None,
    ) -> list[Any]:
        """Writes multiple values and returns one result per entry.

        Pass a mapping, or `(key, value)` or `(key, value, context)` tuples. If any write fails, raises a `QuorateError`
        that has all `results`; the other writes still apply. With `return_errors`, returns those results instead.

        >>> results = await db.put_many({"a": "1", "b": "2"})
        >>> [result.siblings for result in results]
        [1, 1]
        """
        return await self._ended(self._calls.put_many(entries, ttl, return_errors, level, w, n, timeout))

    @overload
    async def delete_many(  # pyright: ignore[reportOverlappingOverload] (lists are invariant)
        self, keys: Iterable[Data], *, return_errors: Literal[False] = False, level: Level | None = None,
        w: int | None = None, n: int | None = None, timeout: Duration | None = None,
    ) -> list[Stored]: ...
    @overload
    async def delete_many(
        self, keys: Iterable[Data], *, return_errors: bool, level: Level | None = None, w: int | None = None,
        n: int | None = None, timeout: Duration | None = None,
    ) -> list[Stored | QuorateError]: ...
    async def delete_many(
        self,
        keys: Iterable[Data],
        *,
        return_errors: bool = False,
        level: Level | None = None,
        w: int | None = None,
        n: int | None = None,
        timeout: Duration | None = None,
    ) -> list[Any]:
        """Deletes multiple keys. Returns one result per key, in input order. Fails as `put_many` does.

        >>> results = await db.delete_many(["a", "b"])
        >>> len(results)
        2
        """
        return await self._ended(self._calls.delete_many(keys, return_errors, level, w, n, timeout))

    @overload
    async def update(
        self: _AsyncKeyspace[bytes], key: Data, merge: AsyncMerge, *, ttl: Duration | None = None,
        level: Level | None = None, r: int | None = None, w: int | None = None, n: int | None = None,
        timeout: Duration | None = None,
    ) -> Updated[bytes]: ...
    @overload
    async def update(
        self, key: Data, merge: Callable[[list[T]], T | UpdateAction | Awaitable[T | UpdateAction]], *,
        ttl: Duration | None = None,
        level: Level | None = None, r: int | None = None, w: int | None = None, n: int | None = None,
        timeout: Duration | None = None,
    ) -> Updated[T]: ...
    async def update(
        self,
        key: Data,
        merge: Callable[[list[Any]], object],
        *,
        ttl: Duration | None = None,
        level: Level | None = None,
        r: int | None = None,
        w: int | None = None,
        n: int | None = None,
        timeout: Duration | None = None,
    ) -> Updated[Any]:
        """Performs a read-modify-write: reads the key, calls `merge`, and replaces the values with its result.

        `merge` receives all concurrent values, oldest first, or an empty list if the key is absent. It returns the new
        value, `quorate.DELETE` or `quorate.UNCHANGED`. If another client writes in between, nothing is stored, and
        `merge` is called again with the new values. The timeout includes the time spent in `merge`, but a regular
        function is not interrupted. A client serializes its own updates to the same key.

        Outside strong buckets, each update applies exactly once while one node coordinates the key. During a failover
        or a partition, concurrent results become siblings, of which an `lww` bucket shows the latest.

        The new value expires after `ttl` if given, and otherwise inherits the expiry time of the values it
        replaces.

        >>> def add_milk(carts):
        ...     return b"\\n".join({b"milk", *(item for cart in carts for item in cart.split(b"\\n"))})
        >>> (await db.update("cart", add_milk)).value
        b'milk'
        """
        update = self._calls.begin_update(key, ttl, level, r, w, n, timeout)
        try:
            while True:
                values = await self._ended(self._calls.update_read(update))
                updated = await self._ended(self._calls.update_write(update, await _merged(update, merge(values))))
                if updated is not None:
                    return updated
        finally:
            update.end()

    async def increment(
        self,
        key: Data,
        by: int = 1,
        *,
        minimum: int | None = None,
        maximum: int | None = None,
        ttl: Duration | None = None,
        idempotency_key: Data | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Atomically adds `by` to a counter and returns the new value. Requires a strong bucket.

        A missing key counts as 0. The counter is stored as decimal text, so `put` can set it and `get` can read it.
        If the new value would be below `minimum` or above `maximum`, it raises `ConflictError` and changes nothing.

        `ttl` applies only if this call creates the key, so a rate limiter resets `ttl` seconds after its first request.
        Without it the counter keeps its expiry time, unless the bucket has a default `ttl`, which every increment
        resets.

        A call that is repeated with the same `idempotency_key`, from any client, counts once and returns the first
        result. The counter remembers that key for at least 30 seconds, and until 256 later ones.

        >>> visits = db.bucket("strong")
        >>> await visits.increment("visits of ann")
        1
        >>> await visits.increment("visits of ann", 9)
        10
        """
        total = await self._ended(self._calls.increment(key, by, minimum, maximum, ttl, idempotency_key, timeout))
        return int(total[0])

    @overload
    async def compare_and_set(
        self: _AsyncKeyspace[bytes], key: Data, expected: Data, value: Data, *, ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> Stored: ...
    @overload
    async def compare_and_set(
        self, key: Data, expected: T, value: T, *, ttl: Duration | None = None, timeout: Duration | None = None,
    ) -> Stored: ...
    async def compare_and_set(
        self,
        key: Data,
        expected: object,
        value: object,
        *,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> Stored:
        """Writes a value if the current value equals `expected`, and fails with `ConflictError` otherwise.

        Requires a strong bucket. To write only if the key has no value, use `put` with `Context.ABSENT`. To compare
        versions instead of values, which also detects a value that was changed and changed back, use `put` with the
        context of a read.

        >>> orders = db.bucket("strong")
        >>> stored = await orders.put("order 17", "paid")
        >>> stored = await orders.compare_and_set("order 17", "paid", "shipped")
        """
        return await self._ended(self._calls.compare_and_set(key, expected, value, ttl, timeout))

    def counter(self, key: Data) -> AsyncCounter:
        """Returns a handle to a counter that merges by itself.

        Counters, sets and maps need a bucket with siblings, which is the default. They stay writable during a network
        partition. A write's `ttl` applies to the whole key. A key of another type raises `InvalidRequestError`.

        >>> stored = await db.counter("visitors").add(2)
        >>> await db.counter("visitors").get()
        2
        """
        return AsyncCounter(self._calls, key)

    def set(self, key: Data) -> AsyncSet:
        """Returns a handle to a set of strings that merges by itself. See `counter`.

        >>> stored = await db.set("tags").add("green", "loose")
        >>> sorted(await db.set("tags").get())
        ['green', 'loose']
        """
        return AsyncSet(self._calls, key)

    def map(self, key: Data) -> AsyncMap:
        """Returns a handle to a map of JSON values and counters that merges by itself. See `counter`.

        >>> stored = await db.map("sold").increment("tea", 2)
        >>> await db.map("sold").top(10)
        [('tea', 2)]
        """
        return AsyncMap(self._calls, key)

    async def lock(
        self, key: Data, *, ttl: Duration, wait: Duration = 0, holder: Data | None = None, auto_renew: bool = False
    ) -> AsyncLock:
        """Acquires an exclusive lock on a key, held until it is released or `ttl` seconds have passed.

        Requires a strong bucket. The call waits up to `wait` seconds while the lock is held or its key is unavailable,
        and raises `ConflictError` if it is still held. If the lock is granted after the call was interrupted, the
        client releases it. `holder` is the value stored under the key while the lock is held; the default identifies
        the process.

        With `auto_renew`, the client renews the lock every third of `ttl` until it is released, lost or
        garbage-collected.

        >>> async with await db.bucket("strong").lock("report", ttl=30) as lock:
        ...     lock.token > 0
        True
        """
        handle = self._calls.begin_lock(key, ttl, wait, holder, auto_renew)
        try:
            stored = await self._ended(self._calls.acquire(handle))
            return AsyncLock(self, handle, key, stored.clock)
        except BaseException:
            handle.abandon()
            raise

    async def _renew(self, handle: _native.LockHandle) -> None:
        await self._ended(self._calls.renew(handle))

    async def _release(self, handle: _native.LockHandle) -> None:
        await self._ended(self._calls.release(handle))

    async def _wait_lost(self, handle: _native.LockHandle) -> bool:
        return await self._ended(self._calls.wait_lost(handle))

    def watch(
        self,
        prefix: Data | None = None,
        *,
        segment: tuple[int, int] | None = None,
        since: str | None = None,
        resync: bool = False,
        timeout: Duration | None = None,
    ) -> AsyncWatch[T]:
        """Watches this bucket or group for changes, optionally only for keys that start with `prefix`.

        To resume an earlier watch, pass its `token` as `since`. With `resync`, the watch recovers from a gap by listing
        all current values; see `Change.marker`. A `with` block starts the watch and closes it.
        `segment=(index, total)` watches one of `total` disjoint parts of a bucket, and polls only its owners.

        >>> moons = db.bucket("moons").watch()
        >>> await moons.start()
        >>> stored = await db.bucket("moons").put("io", "yellow")
        >>> change = await anext(moons)
        >>> change.key, change.value
        (b'io', b'yellow')
        """
        return AsyncWatch(self, self._calls.watch_pages(segment, prefix, since, resync, False, timeout), since)

    async def explain(self, key: Data) -> Explanation:
        """Returns a key's partition and owners, and the nodes that would currently coordinate its requests.

        >>> len((await db.explain("greeting")).owners)
        3
        """
        return await self._ended(self._calls.explain(key))

    async def _page(self, pages: _native.ScanPages) -> list[Scanned[T]]:
        return await self._ended(self._calls.scan_page(pages))

    async def _pages(self, pages: _native.ScanPages) -> AsyncIterator[Scanned[T]]:
        while page := await self._ended(self._calls.scan_page(pages)):
            for scanned in page:
                yield scanned

    async def _ended(self, call: Future[_R]) -> _R:
        try:
            return await call
        except (CancelledError, GeneratorExit):
            self._calls.withdraw(call)
            raise


class AsyncBucket(_AsyncKeyspace[T]):
    """A namespace of keys, with default options for its calls. Created by `AsyncClient.bucket`.

    Keys and values are `str` (encoded as UTF-8) or bytes-like (not arrays), and results are `bytes`. With a codec, values are
    of its type instead: `AsyncBucket[Product]`. Times are seconds or a `timedelta`. Options that a call omits come from
    the bucket:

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
        `existing` is false. `segment=(index, total)` reads one of `total` disjoint parts of the bucket. `timeout` applies
        to starting the feed. A `with` block starts the feed and closes it.
        """
        return AsyncFeed(self, self._calls.feed_pages(since, existing, segment, timeout), since)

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

        The nodes send only keys that start with `prefix`, but still walk all of them; to list a few keys among many, use
        a `group`. The scan ends after `limit` keys. To resume it, pass the `cursor` of its last key as `after`.
        `segment=(index, total)` scans one of `total` disjoint parts of the keys, counted from 0.

        >>> stored = await db.bucket("planets").put("mars", "red")
        >>> [each.key async for each in db.bucket("planets").scan()]
        [b'mars']
        """
        return self._pages(self._calls.scan_pages(segment, prefix, after, limit, values, False, level, r, n, timeout))

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r})"


class AsyncGroup(_AsyncKeyspace[T]):
    """Items that share a partition and can be listed in byte order of their sort keys. Created by `AsyncBucket.group`.

    A group has the methods of a bucket, whose keys are the sort keys. Its items are separate from the bucket's plain keys.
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
        return await self._ended(self._calls.list_page(prefix, start, end, after, limit, reverse, values, level, r, timeout))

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


class AsyncLock:
    """A lock acquired with `AsyncBucket.lock`. It is released at the end of the `with` block.

    The lock also expires after its TTL, and a process can be paused until long after that. Send `token` with every
    write that the lock protects, and have the receiver reject tokens lower than the highest it has seen.

    Calls on a lock are serialized, and a call that has started runs to completion even if its caller is interrupted.
    """

    __slots__ = ("__weakref__", "_bucket", "_handle", "_key", "_token")

    def __init__(self, bucket: _AsyncKeyspace[Any], handle: _native.LockHandle, key: Data, token: int) -> None:
        self._bucket, self._handle, self._key, self._token = bucket, handle, key, token

    @property
    def key(self) -> Data:
        """The lock's key."""
        return self._key

    @property
    def token(self) -> int:
        """The fencing token, which is greater than that of every previous holder."""
        return self._token

    @property
    def is_held(self) -> bool:
        """Whether the lock is still held, as far as this client knows. Does not contact the cluster.

        It is no longer held once it has been released, a renewal has been rejected, or its TTL has elapsed on the local
        clock.
        """
        return self._handle.is_held()

    async def wait_lost(self) -> bool:
        """Waits until the lock is no longer held. Returns `True` if it was lost and `False` if it was released."""
        return await self._bucket._wait_lost(self._handle)  # pyright: ignore[reportPrivateUsage] (it is for locks alone)

    async def renew(self) -> None:
        """Resets the lock's TTL, retrying until the lock expires.

        Fails with `ConflictError` if the lock was released or deleted, or if it expired and another holder acquired it.
        """
        await self._bucket._renew(self._handle)  # pyright: ignore[reportPrivateUsage] (it is for locks alone)

    async def release(self) -> None:
        """Releases the lock. Releasing it again has no effect.

        Fails with `ConflictError` if the lock was deleted, or if it expired and another holder acquired it.
        """
        await self._bucket._release(self._handle)  # pyright: ignore[reportPrivateUsage] (it is for locks alone)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._key!r}, token={self._token})"

    async def __aenter__(self) -> Self:
        if self._handle.is_released():
            raise InvalidRequestError("the lock was released; call `lock` to acquire it again", "invalid_request")
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            await self.release()
        except QuorateError:
            # What went wrong inside the block matters more, and the lock ends by itself.
            if error is None:
                raise


class _AsyncChanges(Generic[T]):
    """The methods that watches and feeds share."""

    __slots__ = ("__weakref__", "_bucket", "_changes", "_has_begun", "_is_closed", "_pages", "_token")

    def __init__(self, bucket: _AsyncKeyspace[T], pages: _native.ScanPages, since: str | None) -> None:
        self._bucket, self._pages, self._token = bucket, pages, since or ""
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
        page = await self._bucket._page(self._pages)  # pyright: ignore[reportPrivateUsage]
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
        return _contents.change(change, self._bucket._calls.has_codec)  # pyright: ignore[reportPrivateUsage]


class AsyncFeed(_AsyncChanges[T]):
    """An endless iterator that keeps a copy of a bucket up to date, created by `AsyncBucket.changes`.

    The events of a key never go back, but they can repeat, and can skip intermediate values. Save `token` after handling
    an event. It stays valid for the bucket's retention time, through crashes and ring changes.
    """

    __slots__ = ()

    async def __anext__(self) -> _contents.TaggedFeedEvent[T]:
        return _contents.feed_event(await self._next())


class AsyncClient(AsyncBucket[bytes]):
    """A client for one cluster, created by `quorate.connect_async`. Its own methods use the URL's bucket, or `default`.

    The client sends each operation directly to an owner of its key and batches concurrent operations. Only a lazy client
    can be used in a child process after `fork`.

    One client per process is enough. It is safe to share between tasks, threads and event loops.
    """

    __slots__ = ()

    @overload
    def bucket(
        self, name: str, *, level: Level | None = None, r: int | None = None, w: int | None = None,
        timeout: Duration | None = None, ttl: Duration | None = None, codec: None = None,
        resolver: Resolver | None = None, traceparent: str | None = None, session: Session | None = None,
        max_staleness: Duration | None = None,
    ) -> AsyncBucket[bytes]: ...
    @overload
    def bucket(
        self, name: str, *, level: Level | None = None, r: int | None = None, w: int | None = None,
        timeout: Duration | None = None, ttl: Duration | None = None, codec: Codec[_V],
        resolver: Callable[[list[_V]], _V] | None = None, traceparent: str | None = None,
        session: Session | None = None, max_staleness: Duration | None = None,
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
        calls = self._calls.bucket(name, level, r, w, timeout, ttl, codec, resolver, traceparent, session, max_staleness)
        return AsyncBucket(calls)

    @overload
    async def ensure_bucket(
        self, name: str, *, conflict_rule: ConflictRule | None = None, level: Level | None = None, codec: None = None,
        max_bytes: int | str | None = None, when_full: WhenFull | None = None, compression: Compression | None = None,
        feed: Duration | str | None = None, deletion_protection: bool | None = None,
        resolver: Resolver | None = None, **defaults: Unpack[BucketDefaults],
    ) -> AsyncBucket[bytes]: ...
    @overload
    async def ensure_bucket(
        self, name: str, *, conflict_rule: ConflictRule | None = None, level: Level | None = None, codec: Codec[_V],
        max_bytes: int | str | None = None, when_full: WhenFull | None = None, compression: Compression | None = None,
        feed: Duration | str | None = None, deletion_protection: bool | None = None,
        resolver: Callable[[list[_V]], _V] | None = None, **defaults: Unpack[BucketDefaults],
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
        codec: Codec[Any] | None = None,
        resolver: Callable[[list[Any]], Any] | None = None,
        **defaults: Unpack[BucketDefaults],
    ) -> AsyncBucket[Any]:
        """Creates a bucket unless it exists, and returns a handle like `bucket`. Every worker may call it at its start.

        `conflict_rule` and `level` are stored in the cluster, and only those that are given are compared. If the bucket
        has other properties, this raises `ConflictError`. Creating a bucket needs the `owner` permission.
        A bucket can't store `"each_quorum"` or `"atomic"`: set them on the client. The call fails until every node has
        confirmed a strong bucket.

        The storage options are applied to an existing bucket too. `max_bytes` is its quota on each node, as a number or a
        size such as `"2GiB"`; an operator's lower quota still applies. With `when_full="evict"`, nodes delete entries to
        stay within the quota, and refuse locks. `compression="zstd"` compresses the records on disk. `feed="1d"` enables
        the change feed with that retention, and `"off"` disables it. With `deletion_protection=True`, nodes refuse to empty
        or drop the bucket.

        >>> names = await db.ensure_bucket("strong", conflict_rule="strong")
        """
        bucket: AsyncBucket[Any] = self.bucket(name, level=level, codec=codec, resolver=resolver, **defaults)
        size = None if max_bytes is None else str(max_bytes)
        retention = None if feed is None else str(feed.total_seconds() if isinstance(feed, timedelta) else feed)
        protection = None if deletion_protection is None else str(deletion_protection).lower()
        await self._ended(bucket._calls.ensure_bucket(conflict_rule, level, size, when_full, compression, retention, protection))
        # The bucket has this level now. On the handle, it would turn off a client's each_quorum.
        return self.bucket(name, codec=codec, resolver=resolver, **defaults) if level == "quorum" else bucket

    async def buckets(self, *, timeout: Duration | None = None) -> list[BucketInfo]:
        """Lists the buckets that have properties of their own, evict or compress. It reads no keys, so it omits all other buckets."""
        (listed,) = await self._ended(self._calls.buckets(timeout))
        return [BucketInfo(**each) for each in json.loads(listed)]

    async def empty_bucket(self, name: str, *, timeout: Duration | None = None) -> int:
        """Deletes all keys and groups of a bucket, and returns the number of keys and items.

        It is not atomic, and is safe to repeat. `timeout` limits the whole call; the client's applies to each step.
        """
        (count,) = await self._ended(self.bucket(name)._calls.empty_bucket(timeout))
        return int(count)

    async def drop_bucket(self, name: str, *, timeout: Duration | None = None) -> None:
        """Like `empty_bucket`, and then resets the bucket's properties and storage options. A strong bucket stays strong."""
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
        return AsyncWatch(self, self._calls.watch_pages(segment, prefix, since, resync, True, timeout), since)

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


async def _merged(update: _native.Update, merged: object) -> object:
    """The merged value. A coroutine has no more time for it than the update."""
    if isawaitable(merged):
        limit = timeout(update.remaining())
        try:
            async with limit:
                return await merged
        except TimeoutError:
            # The coroutine may have raised a timeout of its own.
            if limit.expired():
                raise update.overdue() from None
            raise
    return merged
