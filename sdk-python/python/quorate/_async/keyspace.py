"""The methods that buckets and groups share."""

from __future__ import annotations

from asyncio import CancelledError, timeout
from collections.abc import Awaitable, Callable, Iterable
from datetime import datetime
from inspect import isawaitable
from typing import Any, Literal, TypeVar, Unpack, overload

from quorate._async.changes import AsyncWatch
from quorate._async.datatypes import AsyncCounter, AsyncMap, AsyncSet
from quorate._async.handle import AsyncHandle
from quorate._async.lock import AsyncLock
from quorate._native import Absent, Context, Found, Stored, Update, Updated
from quorate._types import (
    AsyncMerge,
    Data,
    Duration,
    Entries,
    EntriesOf,
    Level,
    ReadOptions,
    UpdateAction,
    WriteOptions,
)
from quorate.errors import QuorateError
from quorate.values import Explanation

_V = TypeVar("_V")


class AsyncKeyspace[T = bytes](AsyncHandle):
    """The methods that buckets and groups share."""

    __slots__ = ()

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
        except CancelledError, GeneratorExit:
            self._calls.withdraw(call)
            raise

    @overload
    async def get_value(
        self, key: Data, default: None = None, *, renew: Duration | None = None, **options: Unpack[ReadOptions]
    ) -> T | None: ...
    @overload
    async def get_value(
        self, key: Data, default: T, *, renew: Duration | None = None, **options: Unpack[ReadOptions]
    ) -> T: ...
    @overload
    async def get_value(
        self, key: Data, default: _V, *, renew: Duration | None = None, **options: Unpack[ReadOptions]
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
        except CancelledError, GeneratorExit:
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
        except CancelledError, GeneratorExit:
            self._calls.withdraw(call)
            raise

    @overload
    async def put(
        self: AsyncKeyspace[bytes],
        key: Data,
        value: Data,
        *,
        context: Context | None = None,
        ttl: Duration | None = None,
        expires_at: datetime | None = None,
        **options: Unpack[WriteOptions],
    ) -> Stored: ...
    @overload
    async def put(
        self,
        key: Data,
        value: T,
        *,
        context: Context | None = None,
        ttl: Duration | None = None,
        expires_at: datetime | None = None,
        **options: Unpack[WriteOptions],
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
        except CancelledError, GeneratorExit:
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
        strong bucket and merges for a counter, set or map. For other values, a concurrent put or delete wins.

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
        except CancelledError, GeneratorExit:
            self._calls.withdraw(call)
            raise

    @overload
    async def get_many(  # pyright: ignore[reportOverlappingOverload] (lists are invariant)
        self,
        keys: Iterable[Data],
        *,
        return_errors: Literal[False] = False,
        raise_errors: Literal[True] = True,
        **options: Unpack[ReadOptions],
    ) -> list[Found[T] | None]: ...
    @overload
    async def get_many(
        self,
        keys: Iterable[Data],
        *,
        return_errors: bool = False,
        raise_errors: bool = True,
        **options: Unpack[ReadOptions],
    ) -> list[Found[T] | QuorateError | None]: ...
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
        `raise_errors=False` does the same.

        >>> stored = await db.put("one", "1")
        >>> one, two = await db.get_many(["one", "no such key"])
        >>> one.value, two
        (b'1', None)
        """
        return await self._ended(self._calls.get_many(keys, return_errors or not raise_errors, level, r, n, timeout))

    @overload
    async def put_many(  # pyright: ignore[reportOverlappingOverload] (lists are invariant)
        self: AsyncKeyspace[bytes],
        entries: Entries,
        *,
        return_errors: Literal[False] = False,
        ttl: Duration | None = None,
        **options: Unpack[WriteOptions],
    ) -> list[Stored]: ...
    @overload
    async def put_many(  # pyright: ignore[reportOverlappingOverload]
        self,
        entries: EntriesOf[T],
        *,
        return_errors: Literal[False] = False,
        ttl: Duration | None = None,
        **options: Unpack[WriteOptions],
    ) -> list[Stored]: ...
    @overload
    async def put_many(
        self: AsyncKeyspace[bytes],
        entries: Entries,
        *,
        return_errors: bool,
        ttl: Duration | None = None,
        **options: Unpack[WriteOptions],
    ) -> list[Stored | QuorateError]: ...
    @overload
    async def put_many(
        self,
        entries: EntriesOf[T],
        *,
        return_errors: bool,
        ttl: Duration | None = None,
        **options: Unpack[WriteOptions],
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
        self, keys: Iterable[Data], *, return_errors: Literal[False] = False, **options: Unpack[WriteOptions]
    ) -> list[Stored]: ...
    @overload
    async def delete_many(
        self, keys: Iterable[Data], *, return_errors: bool, **options: Unpack[WriteOptions]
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
        self: AsyncKeyspace[bytes],
        key: Data,
        merge: AsyncMerge,
        *,
        ttl: Duration | None = None,
        level: Level | None = None,
        r: int | None = None,
        w: int | None = None,
        n: int | None = None,
        timeout: Duration | None = None,
    ) -> Updated[bytes]: ...
    @overload
    async def update(
        self,
        key: Data,
        merge: Callable[[list[T]], T | UpdateAction | Awaitable[T | UpdateAction]],
        *,
        ttl: Duration | None = None,
        level: Level | None = None,
        r: int | None = None,
        w: int | None = None,
        n: int | None = None,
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
        self: AsyncKeyspace[bytes],
        key: Data,
        expected: Data,
        value: Data,
        *,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> Stored: ...
    @overload
    async def compare_and_set(
        self, key: Data, expected: T, value: T, *, ttl: Duration | None = None, timeout: Duration | None = None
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
            return AsyncLock(self._calls, handle, key, stored.clock)
        except BaseException:
            handle.abandon()
            raise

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
        return AsyncWatch(self._calls, self._calls.watch_pages(segment, prefix, since, resync, False, timeout), since)

    async def explain(self, key: Data) -> Explanation:
        """Returns a key's partition and owners, and the nodes that would currently coordinate its requests.

        >>> len((await db.explain("greeting")).owners)
        3
        """
        return await self._ended(self._calls.explain(key))


async def _merged(update: Update, merged: object) -> object:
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
