"""The client for asyncio. The blocking client in `_sync.py` is generated from this file by `tools/sync_twin.py`: change this one.

This file and the native module only convert arguments and results, and wait; all decisions are made in the Rust client. A call gets a
future from the native module and awaits it; when the task is cancelled, so is the operation.
"""

from __future__ import annotations

from asyncio import CancelledError, Future, timeout
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Iterable
from contextlib import suppress
from inspect import isawaitable
from os import PathLike
from types import TracebackType
from typing import Self, TypeVar

from quorate import _native
from quorate._native import Absent, Context, Found, Scanned, Session, Stored
from quorate._types import AsyncMerge, Data, Entries, Level, Resolver
from quorate.errors import ForkedClientError, InvalidRequestError, QuorateError
from quorate.values import Change, Explanation, Ring, Stats

_T = TypeVar("_T")


class AsyncBucket:
    """A namespace of keys, with defaults for the calls made through it. Made by `AsyncClient.bucket`.

    Keys and values are `str` (encoded as UTF-8) or anything bytes-like; results are `bytes`. Options that a call leaves out are the
    bucket's. `level` is the consistency level: `"one"`, `"available"` (a majority, with fallbacks for owners that can't be reached;
    the default), `"quorum"` (a majority of the owners), `"atomic"` (as quorum, and no later read returns anything older) or `"all"`.
    `r` and `w` are exact numbers of replicas, `n` uses only the first `n` owners, and `timeout` is in seconds, retries included.
    """

    __slots__ = ("__weakref__", "_calls")

    _calls: _native.AsyncBucket

    def __init__(self, calls: _native.AsyncBucket) -> None:
        self._calls = calls

    @property
    def name(self) -> str:
        """The bucket's name."""
        return self._calls.name

    async def get(
        self,
        key: Data,
        *,
        level: Level | None = None,
        r: int | None = None,
        n: int | None = None,
        timeout: float | None = None,
    ) -> Found | None:
        """Reads a key: its values with their context, or `None` when it has none.

        >>> stored = await db.put("greeting", "hello")
        >>> found = await db.get("greeting")
        >>> found.value
        b'hello'
        >>> await db.get("no such key") is None
        True
        """
        call = self._calls.get(key, level, r, n, timeout)
        try:
            return await call
        except (CancelledError, GeneratorExit):
            self._calls.withdraw(call)
            raise

    async def lookup(
        self,
        key: Data,
        *,
        level: Level | None = None,
        r: int | None = None,
        n: int | None = None,
        timeout: float | None = None,
    ) -> Found | Absent:
        """Reads a key. Without values, the result still has a context, with which a put replaces exactly what was read.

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
        timeout: float | None = None,
    ) -> bool:
        """Whether a key has values, without reading them.

        >>> await db.exists("no such key")
        False
        """
        call = self._calls.exists(key, level, r, n, timeout)
        try:
            return await call
        except (CancelledError, GeneratorExit):
            self._calls.withdraw(call)
            raise

    async def put(
        self,
        key: Data,
        value: Data,
        *,
        context: Context | None = None,
        ttl: float | None = None,
        level: Level | None = None,
        w: int | None = None,
        n: int | None = None,
        timeout: float | None = None,
    ) -> Stored:
        """Writes a value.

        With the `context` of a read or of an earlier put it replaces exactly the versions that this covers. Without a context it
        replaces the versions that its coordinator has at that moment. With `Context.EMPTY` it replaces nothing and adds a sibling.
        The value expires after `ttl` seconds.

        >>> stored = await db.put("colour", "red")
        >>> stored = await db.put("colour", "blue", context=stored.context)
        >>> stored.siblings
        1
        """
        call = self._calls.put(key, value, context, ttl, level, w, n, timeout)
        try:
            return await call
        except (CancelledError, GeneratorExit):
            self._calls.withdraw(call)
            raise

    async def delete(
        self,
        key: Data,
        *,
        context: Context | None = None,
        level: Level | None = None,
        w: int | None = None,
        n: int | None = None,
        timeout: float | None = None,
    ) -> Stored:
        """Deletes a key: with the `context` of a read, the versions that were read; without one, those that a read would return.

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

    async def get_many(
        self,
        keys: Iterable[Data],
        *,
        level: Level | None = None,
        r: int | None = None,
        n: int | None = None,
        timeout: float | None = None,
    ) -> list[Found | None | QuorateError]:
        """Reads many keys. Returns a result for each, in their order: its values, `None`, or the exception.

        >>> stored = await db.put("one", "1")
        >>> one, two = await db.get_many(["one", "no such key"])
        >>> one.value, two
        (b'1', None)
        """
        return await self._ended(self._calls.get_many(keys, level, r, n, timeout))

    async def put_many(
        self,
        entries: Entries,
        *,
        ttl: float | None = None,
        level: Level | None = None,
        w: int | None = None,
        n: int | None = None,
        timeout: float | None = None,
    ) -> list[Stored | QuorateError]:
        """Writes many values, given as a mapping or as tuples of key, value and optionally a context. Returns a result for each.

        >>> results = await db.put_many({"a": "1", "b": "2"})
        >>> [result.siblings for result in results]
        [1, 1]
        """
        return await self._ended(self._calls.put_many(entries, ttl, level, w, n, timeout))

    async def delete_many(
        self,
        keys: Iterable[Data],
        *,
        level: Level | None = None,
        w: int | None = None,
        n: int | None = None,
        timeout: float | None = None,
    ) -> list[Stored | QuorateError]:
        """Deletes many keys, with a result for each in their order.

        >>> results = await db.delete_many(["a", "b"])
        >>> len(results)
        2
        """
        return await self._ended(self._calls.delete_many(keys, level, w, n, timeout))

    async def update(
        self,
        key: Data,
        merge: AsyncMerge,
        *,
        ttl: float | None = None,
        level: Level | None = None,
        r: int | None = None,
        w: int | None = None,
        n: int | None = None,
        timeout: float | None = None,
    ) -> Stored:
        """Reads a key, merges its values, and replaces them with the result.

        `merge` gets all concurrent values (none when the key is absent); the last written comes last. If another writer stores a
        value in between, `merge` is called again with the new values, so it must return the same result for the same values. The
        timeout includes its time, but an ordinary function is not interrupted. Updates of one key by one client run one after the
        other.

        The result expires when the values it replaces would have, or after `ttl` seconds.

        >>> def add_milk(carts):
        ...     return b"\\n".join({b"milk", *(item for cart in carts for item in cart.split(b"\\n"))})
        >>> stored = await db.update("cart", add_milk)
        >>> (await db.get("cart")).value
        b'milk'
        """
        update = self._calls.begin_update(key, ttl, level, r, w, n, timeout)
        try:
            while True:
                values = await self._ended(self._calls.update_read(update))
                stored = await self._ended(self._calls.update_write(update, await _merged(update, merge(values))))
                if stored is not None:
                    return stored
        finally:
            update.end()

    async def increment(self, key: Data, by: int = 1, *, ttl: float | None = None, timeout: float | None = None) -> int:
        """Adds to a number and returns the result; a key without a value counts as 0.

        The value is the number as text, so that `put` sets it and `get` reads it. Only strong buckets can count; others refuse it.

        `ttl` applies only if this call creates the key, so a rate limiter resets that many seconds after its first request. Without
        it the number keeps its expiry, unless the bucket has a `ttl`, which every increment sets again.

        >>> visits = db.bucket("strong")
        >>> await visits.increment("visits of ann")
        1
        >>> await visits.increment("visits of ann", 9)
        10
        """
        total = await self._ended(self._calls.increment(key, by, ttl, timeout))
        return int(total[0])

    async def compare_and_set(
        self, key: Data, expected: Data, value: Data, *, ttl: float | None = None, timeout: float | None = None
    ) -> Stored:
        """Writes a value if the key has exactly the expected one; otherwise that is a `ConflictError`.

        Only strong buckets can promise that; others refuse it. `put` with `Context.ABSENT` writes where there is no value yet, and with
        the context of a read it compares versions: a value that was changed and changed back is another one.

        >>> orders = db.bucket("strong")
        >>> stored = await orders.put("order 17", "paid")
        >>> stored = await orders.compare_and_set("order 17", "paid", "shipped")
        """
        return await self._ended(self._calls.compare_and_set(key, expected, value, ttl, timeout))

    async def lock(
        self, key: Data, *, ttl: float, wait: float = 0, holder: Data | None = None, auto_renew: bool = False
    ) -> AsyncLock:
        """Takes a lock: a key that no other caller can take until it is released or `ttl` seconds are over.

        Only strong buckets can promise that; others refuse it. The call waits up to `wait` seconds while the lock is held or its key
        is unavailable; a lock that is still held then is a `ConflictError`. If the call is interrupted and the lock is granted all the
        same, the client releases it. `holder` is the value of the key while the lock is held; unless set, it names the process.

        With `auto_renew` the client renews the lock after each third of `ttl`, until it is released, lost or garbage-collected.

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

    def scan(
        self,
        *,
        values: bool = False,
        level: Level | None = None,
        r: int | None = None,
        n: int | None = None,
        timeout: float | None = None,
    ) -> AsyncIterator[Scanned]:
        """The keys of this bucket, in the order of the ring; with their values if asked for. `timeout` is for each page.

        >>> stored = await db.bucket("planets").put("mars", "red")
        >>> [each.key async for each in db.bucket("planets").scan()]
        [b'mars']
        """
        return self._pages(self._calls.scan_pages(values, False, level, r, n, timeout))

    def watch(
        self, prefix: Data | None = None, *, since: str | None = None, resync: bool = False, timeout: float | None = None
    ) -> AsyncWatch:
        """The changes of this bucket from now on, or `since` another watch: by its `token`. Only keys that begin with `prefix`.

        With `resync` it recovers from a gap by listing all values again: see `Change.marker`.

        >>> moons = db.bucket("moons").watch()
        >>> await moons.start()
        >>> stored = await db.bucket("moons").put("io", "yellow")
        >>> change = await anext(moons)
        >>> change.key, change.value
        (b'io', b'yellow')
        """
        return AsyncWatch(self, self._calls.watch_pages(prefix, since, resync, False, timeout), since)

    async def explain(self, key: Data) -> Explanation:
        """Which partition and owners a key has, and which nodes would coordinate its requests now.

        >>> len((await db.explain("greeting")).owners)
        3
        """
        return await self._ended(self._calls.explain(key))

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r})"

    async def _page(self, pages: _native.ScanPages) -> list[Scanned]:
        return await self._ended(self._calls.scan_page(pages))

    async def _pages(self, pages: _native.ScanPages) -> AsyncIterator[Scanned]:
        while page := await self._ended(self._calls.scan_page(pages)):
            for scanned in page:
                yield scanned

    async def _ended(self, call: Future[_T]) -> _T:
        try:
            return await call
        except (CancelledError, GeneratorExit):
            self._calls.withdraw(call)
            raise


class AsyncLock:
    """A lock that this program has taken with `AsyncBucket.lock`. The end of the `with` block releases it.

    It also ends after its time to live. A program may be paused until long after that, so send `token` with every write that the
    lock protects, and have the receiver refuse tokens below the highest one it has seen.

    Calls on a lock run one after the other, and one that has started runs to its end even if its caller is interrupted.
    """

    __slots__ = ("__weakref__", "_bucket", "_handle", "_key", "_token")

    def __init__(self, bucket: AsyncBucket, handle: _native.LockHandle, key: Data, token: int) -> None:
        self._bucket, self._handle, self._key, self._token = bucket, handle, key, token

    @property
    def key(self) -> Data:
        """Its key."""
        return self._key

    @property
    def token(self) -> int:
        """The fencing token: higher than that of every earlier holder."""
        return self._token

    @property
    def is_held(self) -> bool:
        """Whether it is still held, as far as this client knows; no node is asked.

        False once it was released, a renewal was refused, or its time to live has passed on this machine's clock.
        """
        return self._handle.is_held()

    async def wait_lost(self) -> bool:
        """Waits until it is no longer held. Returns `True` if it was lost and `False` if it was released."""
        return await self._bucket._wait_lost(self._handle)  # pyright: ignore[reportPrivateUsage] (it is for locks alone)

    async def renew(self) -> None:
        """Restarts its time to live. It is retried until the lock expires.

        `ConflictError`: the lock was released, deleted, or taken by another holder after it had expired.
        """
        await self._bucket._renew(self._handle)  # pyright: ignore[reportPrivateUsage] (it is for locks alone)

    async def release(self) -> None:
        """Lets others take it at once; releasing it again does nothing.

        `ConflictError`: the lock was deleted, or taken by another holder after it had expired.
        """
        await self._bucket._release(self._handle)  # pyright: ignore[reportPrivateUsage] (it is for locks alone)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._key!r}, token={self._token})"

    async def __aenter__(self) -> Self:
        if self._handle.is_released():
            raise InvalidRequestError("the lock was released: take it again, with `lock`", "invalid_request")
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


class AsyncWatch:
    """An endless iterator over changes, made by `AsyncBucket.watch`.

    It has every write that a majority of the key's owners has acknowledged since it began, at least once, and those of a key in
    their order. It goes on through failures of nodes and changes of the ring, and waits while too few owners can be read.

    It ends with an `UnavailableError` (`code` is `compacted`) instead of leaving changes out, unless it has `resync`.
    """

    __slots__ = ("__weakref__", "_bucket", "_changes", "_has_begun", "_is_closed", "_pages", "_token")

    def __init__(self, bucket: AsyncBucket, pages: _native.ScanPages, since: str | None) -> None:
        self._bucket, self._pages, self._token = bucket, pages, since or ""
        self._changes: deque[Change] = deque()
        self._has_begun = self._is_closed = False

    @property
    def token(self) -> str:
        """How far this watch has come: another one, in any language, can go on `since` there. The last changes may come again."""
        return self._token

    async def start(self) -> None:
        """Begins the watch, if that has not happened yet: writes that begin later are not missed."""
        if not self._has_begun:
            await self._read()
            self._has_begun = True

    async def close(self) -> None:
        """Ends the watch, and with it a loop that waits for a change elsewhere. `token` still resumes it."""
        self._is_closed = True
        self._pages.end()

    async def _read(self) -> None:
        page = await self._bucket._page(self._pages)  # pyright: ignore[reportPrivateUsage] (it is for watches alone)
        self._pages.taken()
        for scanned in page:
            for written in scanned.found.siblings if scanned.found else ():
                if scanned.key:
                    value = written.value if scanned.siblings else None
                    self._changes.append(Change(scanned.bucket, scanned.key, value, written.clock, written.expires))
                else:
                    self._changes.append(Change("", b"", None, 0, marker="reset" if written.value == b"reset" else "synced"))
        if not page and not self._is_closed:
            self._token = self._pages.token()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        await self.start()
        while not self._changes and not self._is_closed:
            await self._read()
        if self._is_closed:
            raise StopAsyncIteration
        change = self._changes.popleft()
        if not self._changes:
            self._token = self._pages.token()
        return change


class AsyncClient(AsyncBucket):
    """A client of one cluster, made by `quorate.connect_async`. Its own methods use the bucket `default`.

    It learns which nodes own which keys and sends each operation directly to an owner; operations that are made while a call to a
    node is under way are batched in the next one. One client is enough for a program: it may be used from any number of tasks,
    threads and event loops at the same time. It can't be used in a child of `fork`: connect again there.
    """

    __slots__ = ()

    def bucket(
        self,
        name: str,
        *,
        level: Level | None = None,
        r: int | None = None,
        w: int | None = None,
        timeout: float | None = None,
        ttl: float | None = None,
        resolver: Resolver | None = None,
        traceparent: str | None = None,
        session: Session | None = None,
        max_staleness: float | None = None,
    ) -> AsyncBucket:
        """A bucket by name, with defaults for its calls. `resolver` merges concurrent values in `found.value`. With
        `traceparent` (W3C) its calls belong to a trace of the application. With a `session` its reads show at least what was written and
        read under it before. With `max_staleness` they may return what this client has read up to so many seconds ago, without asking a
        node: for hot keys that change rarely.

        >>> from quorate.resolvers import union_of_lines
        >>> carts = db.bucket("carts", level="quorum", resolver=union_of_lines)
        >>> stored = await carts.put("ann", "milk")
        >>> stored = await carts.put("ann", "bread", context=Context.EMPTY)
        >>> (await carts.get("ann")).value
        b'bread\\nmilk'
        """
        return AsyncBucket(self._calls.bucket(name, level, r, w, timeout, ttl, resolver, traceparent, session, max_staleness))

    def scan_all(
        self,
        *,
        values: bool = False,
        level: Level | None = None,
        r: int | None = None,
        n: int | None = None,
        timeout: float | None = None,
    ) -> AsyncIterator[Scanned]:
        """The keys of every bucket."""
        return self._pages(self._calls.scan_pages(values, True, level, r, n, timeout))

    def watch_all(
        self, prefix: Data | None = None, *, since: str | None = None, resync: bool = False, timeout: float | None = None
    ) -> AsyncWatch:
        """The changes of every bucket."""
        return AsyncWatch(self, self._calls.watch_pages(prefix, since, resync, True, timeout), since)

    @property
    def ring(self) -> Ring:
        """The layout that the client follows.

        >>> len(db.ring.nodes)
        3
        """
        return self._calls.ring()

    async def stats(self) -> Stats:
        """The client's statistics and its view of the nodes."""
        return await self._ended(self._calls.stats())

    async def ping(self) -> dict[str, float | QuorateError]:
        """The response time of each node in seconds, or its error, by name.

        >>> len(await db.ping())
        3
        """
        return await self._ended(self._calls.ping())

    async def close(self) -> None:
        """Closes the client. Calls under way end with their results or with `ClientClosedError`.

        In a child of `fork` this does nothing, so leaving a `with` block there is no error.
        """
        with suppress(ForkedClientError):
            await self._ended(self._calls.close())

    async def aclose(self) -> None:
        """Closes the client, for `contextlib.aclosing`."""
        await self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()


async def connect_async(
    endpoints: str | Iterable[str] = "127.0.0.1:7601",
    *,
    level: Level | None = None,
    timeout: float = 2.0,
    attempt_timeout: float = 0.5,
    connect_timeout: float = 1.0,
    attempts: int | None = None,
    fail_fast: bool = False,
    in_flight: int = 1024,
    waiting: int = 65_536,
    io_threads: int = 1,
    zone: str | None = None,
    name: str | None = None,
    tls_ca: str | PathLike[str] | None = None,
    tls_certificate: str | PathLike[str] | None = None,
    tls_key: str | PathLike[str] | None = None,
    tls_server_name: str | None = None,
    token: str | None = None,
    token_file: str | PathLike[str] | None = None,
    traces_endpoint: str | None = None,
) -> AsyncClient:
    """Connects to the cluster of the nodes at `endpoints`: `host:port`, several separated by commas or in an iterable.

    `level` is for buckets that have no level of their own in the cluster.

    One node is enough; more help while nodes are down. `timeout` is for a call, retries included, `attempt_timeout` for one attempt
    and `connect_timeout` for a connection, in seconds. While no owner of its key can serve a call, it is retried until its timeout,
    or sent `attempts` times; with `fail_fast` it fails at once. At most `in_flight` operations are under way at a time; further ones
    wait, and beyond `waiting` they are rejected. Reads prefer nodes of `zone`. The nodes log this client by its `name`.

    `tls_ca` encrypts all connections: a file with the certificate, as PEM, of the authority that the nodes' certificates come from.
    The client connects as the user that `token` belongs to, or `token_file`, which may change while the client runs; or as the one
    in `tls_certificate` with its `tls_key`. `tls_server_name` is the name in the nodes' certificates if they are not for their hosts.

    `traces_endpoint` is a collector for OpenTelemetry, "http://127.0.0.1:4318": calls that belong to a trace (`traceparent` of a
    bucket) then have a part of their own in it, sent at the latest when the client is closed.

    >>> db = await quorate.connect_async(endpoints)
    >>> stored = await db.put("greeting", "hello")
    >>> await db.close()
    """
    native = await _native.connect_async(
        endpoints,
        level,
        timeout,
        attempt_timeout,
        connect_timeout,
        attempts,
        fail_fast,
        in_flight,
        waiting,
        io_threads,
        zone,
        name,
        (tls_ca, tls_certificate, tls_key, tls_server_name, token, token_file),
        traces_endpoint,
    )
    return AsyncClient(native)


async def _merged(update: _native.Update, merged: Data | Awaitable[Data]) -> Data:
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
