"""The blocking client. Generated from `_async.py` by `tools/sync_twin.py`: change that file and run the tool."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from os import PathLike
from types import TracebackType
from typing import Self

from quorate import _native
from quorate._native import Absent, Context, Found, Scanned, Session, Stored
from quorate._types import Data, Entries, Level, Merge, Resolver
from quorate.errors import ForkedClientError, InvalidRequestError, QuorateError
from quorate.values import Change, Explanation, Ring, Stats


class Bucket:
    """A namespace of keys, with defaults for the calls made through it. Made by `Client.bucket`.

    Keys and values are `str` (encoded as UTF-8) or anything bytes-like; results are `bytes`. Options that a call leaves out are the
    bucket's. `level` is the consistency level: `"one"`, `"available"` (a majority, with fallbacks for owners that can't be reached;
    the default), `"quorum"` (a majority of the owners), `"atomic"` (as quorum, and no later read returns anything older) or `"all"`.
    `r` and `w` are exact numbers of replicas, `n` uses only the first `n` owners, and `timeout` is in seconds, retries included.
    """

    __slots__ = ("__weakref__", "_calls")

    _calls: _native.Bucket

    def __init__(self, calls: _native.Bucket) -> None:
        self._calls = calls

    @property
    def name(self) -> str:
        """The bucket's name."""
        return self._calls.name

    def get(
        self,
        key: Data,
        *,
        level: Level | None = None,
        r: int | None = None,
        n: int | None = None,
        timeout: float | None = None,
    ) -> Found | None:
        """Reads a key: its values with their context, or `None` when it has none.

        >>> stored = db.put("greeting", "hello")
        >>> found = db.get("greeting")
        >>> found.value
        b'hello'
        >>> db.get("no such key") is None
        True
        """
        return self._calls.get(key, level, r, n, timeout)

    def lookup(
        self,
        key: Data,
        *,
        level: Level | None = None,
        r: int | None = None,
        n: int | None = None,
        timeout: float | None = None,
    ) -> Found | Absent:
        """Reads a key. Without values, the result still has a context, with which a put replaces exactly what was read.

        >>> absent = db.lookup("a new key")
        >>> stored = db.put("a new key", "1", context=absent.context)
        >>> db.lookup("a new key").value
        b'1'
        """
        return self._calls.lookup(key, level, r, n, timeout)

    def exists(
        self,
        key: Data,
        *,
        level: Level | None = None,
        r: int | None = None,
        n: int | None = None,
        timeout: float | None = None,
    ) -> bool:
        """Whether a key has values, without reading them.

        >>> db.exists("no such key")
        False
        """
        return self._calls.exists(key, level, r, n, timeout)

    def put(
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

        >>> stored = db.put("colour", "red")
        >>> stored = db.put("colour", "blue", context=stored.context)
        >>> stored.siblings
        1
        """
        return self._calls.put(key, value, context, ttl, level, w, n, timeout)

    def delete(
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

        >>> stored = db.put("draft", "...")
        >>> stored = db.delete("draft", context=stored.context)
        >>> db.exists("draft")
        False
        """
        return self._calls.delete(key, context, level, w, n, timeout)

    def get_many(
        self,
        keys: Iterable[Data],
        *,
        level: Level | None = None,
        r: int | None = None,
        n: int | None = None,
        timeout: float | None = None,
    ) -> list[Found | None | QuorateError]:
        """Reads many keys. Returns a result for each, in their order: its values, `None`, or the exception.

        >>> stored = db.put("one", "1")
        >>> one, two = db.get_many(["one", "no such key"])
        >>> one.value, two
        (b'1', None)
        """
        return self._calls.get_many(keys, level, r, n, timeout)

    def put_many(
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

        >>> results = db.put_many({"a": "1", "b": "2"})
        >>> [result.siblings for result in results]
        [1, 1]
        """
        return self._calls.put_many(entries, ttl, level, w, n, timeout)

    def delete_many(
        self,
        keys: Iterable[Data],
        *,
        level: Level | None = None,
        w: int | None = None,
        n: int | None = None,
        timeout: float | None = None,
    ) -> list[Stored | QuorateError]:
        """Deletes many keys, with a result for each in their order.

        >>> results = db.delete_many(["a", "b"])
        >>> len(results)
        2
        """
        return self._calls.delete_many(keys, level, w, n, timeout)

    def update(
        self,
        key: Data,
        merge: Merge,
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
        >>> stored = db.update("cart", add_milk)
        >>> db.get("cart").value
        b'milk'
        """
        update = self._calls.begin_update(key, ttl, level, r, w, n, timeout)
        try:
            while True:
                values = self._calls.update_read(update)
                stored = self._calls.update_write(update, merge(values))
                if stored is not None:
                    return stored
        finally:
            update.end()

    def increment(self, key: Data, by: int = 1, *, ttl: float | None = None, timeout: float | None = None) -> int:
        """Adds to a number and returns the result; a key without a value counts as 0.

        The value is the number as text, so that `put` sets it and `get` reads it. Only strong buckets can count; others refuse it.

        `ttl` applies only if this call creates the key, so a rate limiter resets that many seconds after its first request. Without
        it the number keeps its expiry, unless the bucket has a `ttl`, which every increment sets again.

        >>> visits = db.bucket("strong")
        >>> visits.increment("visits of ann")
        1
        >>> visits.increment("visits of ann", 9)
        10
        """
        total = self._calls.increment(key, by, ttl, timeout)
        return int(total[0])

    def compare_and_set(
        self, key: Data, expected: Data, value: Data, *, ttl: float | None = None, timeout: float | None = None
    ) -> Stored:
        """Writes a value if the key has exactly the expected one; otherwise that is a `ConflictError`.

        Only strong buckets can promise that; others refuse it. `put` with `Context.ABSENT` writes where there is no value yet, and with
        the context of a read it compares versions: a value that was changed and changed back is another one.

        >>> orders = db.bucket("strong")
        >>> stored = orders.put("order 17", "paid")
        >>> stored = orders.compare_and_set("order 17", "paid", "shipped")
        """
        return self._calls.compare_and_set(key, expected, value, ttl, timeout)

    def lock(
        self, key: Data, *, ttl: float, wait: float = 0, holder: Data | None = None, auto_renew: bool = False
    ) -> Lock:
        """Takes a lock: a key that no other caller can take until it is released or `ttl` seconds are over.

        Only strong buckets can promise that; others refuse it. The call waits up to `wait` seconds while the lock is held or its key
        is unavailable; a lock that is still held then is a `ConflictError`. If the call is interrupted and the lock is granted all the
        same, the client releases it. `holder` is the value of the key while the lock is held; unless set, it names the process.

        With `auto_renew` the client renews the lock after each third of `ttl`, until it is released, lost or garbage-collected.

        >>> with db.bucket("strong").lock("report", ttl=30) as lock:
        ...     lock.token > 0
        True
        """
        handle = self._calls.begin_lock(key, ttl, wait, holder, auto_renew)
        try:
            stored = self._calls.acquire(handle)
            return Lock(self, handle, key, stored.clock)
        except BaseException:
            handle.abandon()
            raise

    def _renew(self, handle: _native.LockHandle) -> None:
        self._calls.renew(handle)

    def _release(self, handle: _native.LockHandle) -> None:
        self._calls.release(handle)

    def _wait_lost(self, handle: _native.LockHandle) -> bool:
        return self._calls.wait_lost(handle)

    def scan(
        self,
        *,
        values: bool = False,
        level: Level | None = None,
        r: int | None = None,
        n: int | None = None,
        timeout: float | None = None,
    ) -> Iterator[Scanned]:
        """The keys of this bucket, in the order of the ring; with their values if asked for. `timeout` is for each page.

        >>> stored = db.bucket("planets").put("mars", "red")
        >>> [each.key for each in db.bucket("planets").scan()]
        [b'mars']
        """
        return self._pages(self._calls.scan_pages(values, False, level, r, n, timeout))

    def watch(
        self, prefix: Data | None = None, *, since: str | None = None, resync: bool = False, timeout: float | None = None
    ) -> Watch:
        """The changes of this bucket from now on, or `since` another watch: by its `token`. Only keys that begin with `prefix`.

        With `resync` it recovers from a gap by listing all values again: see `Change.marker`.

        >>> moons = db.bucket("moons").watch()
        >>> moons.start()
        >>> stored = db.bucket("moons").put("io", "yellow")
        >>> change = next(moons)
        >>> change.key, change.value
        (b'io', b'yellow')
        """
        return Watch(self, self._calls.watch_pages(prefix, since, resync, False, timeout), since)

    def explain(self, key: Data) -> Explanation:
        """Which partition and owners a key has, and which nodes would coordinate its requests now.

        >>> len(db.explain("greeting").owners)
        3
        """
        return self._calls.explain(key)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r})"

    def _page(self, pages: _native.ScanPages) -> list[Scanned]:
        return self._calls.scan_page(pages)

    def _pages(self, pages: _native.ScanPages) -> Iterator[Scanned]:
        while page := self._calls.scan_page(pages):
            yield from page


class Lock:
    """A lock that this program has taken with `Bucket.lock`. The end of the `with` block releases it.

    It also ends after its time to live. A program may be paused until long after that, so send `token` with every write that the
    lock protects, and have the receiver refuse tokens below the highest one it has seen.

    Calls on a lock run one after the other, and one that has started runs to its end even if its caller is interrupted.
    """

    __slots__ = ("__weakref__", "_bucket", "_handle", "_key", "_token")

    def __init__(self, bucket: Bucket, handle: _native.LockHandle, key: Data, token: int) -> None:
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

    def wait_lost(self) -> bool:
        """Waits until it is no longer held. Returns `True` if it was lost and `False` if it was released."""
        return self._bucket._wait_lost(self._handle)  # pyright: ignore[reportPrivateUsage] (it is for locks alone)

    def renew(self) -> None:
        """Restarts its time to live. It is retried until the lock expires.

        `ConflictError`: the lock was released, deleted, or taken by another holder after it had expired.
        """
        self._bucket._renew(self._handle)  # pyright: ignore[reportPrivateUsage] (it is for locks alone)

    def release(self) -> None:
        """Lets others take it at once; releasing it again does nothing.

        `ConflictError`: the lock was deleted, or taken by another holder after it had expired.
        """
        self._bucket._release(self._handle)  # pyright: ignore[reportPrivateUsage] (it is for locks alone)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._key!r}, token={self._token})"

    def __enter__(self) -> Self:
        if self._handle.is_released():
            raise InvalidRequestError("the lock was released: take it again, with `lock`", "invalid_request")
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            self.release()
        except QuorateError:
            # What went wrong inside the block matters more, and the lock ends by itself.
            if error is None:
                raise


class Watch:
    """An endless iterator over changes, made by `Bucket.watch`.

    It has every write that a majority of the key's owners has acknowledged since it began, at least once, and those of a key in
    their order. It goes on through failures of nodes and changes of the ring, and waits while too few owners can be read.

    It ends with an `UnavailableError` (`code` is `compacted`) instead of leaving changes out, unless it has `resync`.
    """

    __slots__ = ("__weakref__", "_bucket", "_changes", "_has_begun", "_is_closed", "_pages", "_token")

    def __init__(self, bucket: Bucket, pages: _native.ScanPages, since: str | None) -> None:
        self._bucket, self._pages, self._token = bucket, pages, since or ""
        self._changes: deque[Change] = deque()
        self._has_begun = self._is_closed = False

    @property
    def token(self) -> str:
        """How far this watch has come: another one, in any language, can go on `since` there. The last changes may come again."""
        return self._token

    def start(self) -> None:
        """Begins the watch, if that has not happened yet: writes that begin later are not missed."""
        if not self._has_begun:
            self._read()
            self._has_begun = True

    def close(self) -> None:
        """Ends the watch, and with it a loop that waits for a change elsewhere. `token` still resumes it."""
        self._is_closed = True
        self._pages.end()

    def _read(self) -> None:
        page = self._bucket._page(self._pages)  # pyright: ignore[reportPrivateUsage] (it is for watches alone)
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

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Change:
        self.start()
        while not self._changes and not self._is_closed:
            self._read()
        if self._is_closed:
            raise StopIteration
        change = self._changes.popleft()
        if not self._changes:
            self._token = self._pages.token()
        return change


class Client(Bucket):
    """A client of one cluster, made by `quorate.connect`. Its own methods use the bucket `default`.

    It learns which nodes own which keys and sends each operation directly to an owner; operations that are made while a call to a
    node is under way are batched in the next one. One client is enough for a program: it may be used from any number
    of threads at the same time. It can't be used in a child of `fork`: connect again there.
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
    ) -> Bucket:
        """A bucket by name, with defaults for its calls. `resolver` merges concurrent values in `found.value`. With
        `traceparent` (W3C) its calls belong to a trace of the application. With a `session` its reads show at least what was written and
        read under it before. With `max_staleness` they may return what this client has read up to so many seconds ago, without asking a
        node: for hot keys that change rarely.

        >>> from quorate.resolvers import union_of_lines
        >>> carts = db.bucket("carts", level="quorum", resolver=union_of_lines)
        >>> stored = carts.put("ann", "milk")
        >>> stored = carts.put("ann", "bread", context=Context.EMPTY)
        >>> carts.get("ann").value
        b'bread\\nmilk'
        """
        return Bucket(self._calls.bucket(name, level, r, w, timeout, ttl, resolver, traceparent, session, max_staleness))

    def scan_all(
        self,
        *,
        values: bool = False,
        level: Level | None = None,
        r: int | None = None,
        n: int | None = None,
        timeout: float | None = None,
    ) -> Iterator[Scanned]:
        """The keys of every bucket."""
        return self._pages(self._calls.scan_pages(values, True, level, r, n, timeout))

    def watch_all(
        self, prefix: Data | None = None, *, since: str | None = None, resync: bool = False, timeout: float | None = None
    ) -> Watch:
        """The changes of every bucket."""
        return Watch(self, self._calls.watch_pages(prefix, since, resync, True, timeout), since)

    @property
    def ring(self) -> Ring:
        """The layout that the client follows.

        >>> len(db.ring.nodes)
        3
        """
        return self._calls.ring()

    def stats(self) -> Stats:
        """The client's statistics and its view of the nodes."""
        return self._calls.stats()

    def ping(self) -> dict[str, float | QuorateError]:
        """The response time of each node in seconds, or its error, by name.

        >>> len(db.ping())
        3
        """
        return self._calls.ping()

    def close(self) -> None:
        """Closes the client. Calls under way end with their results or with `ClientClosedError`.

        In a child of `fork` this does nothing, so leaving a `with` block there is no error.
        """
        with suppress(ForkedClientError):
            self._calls.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


def connect(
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
) -> Client:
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

    >>> db = quorate.connect(endpoints)
    >>> stored = db.put("greeting", "hello")
    >>> db.close()
    """
    native = _native.connect(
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
    return Client(native)
