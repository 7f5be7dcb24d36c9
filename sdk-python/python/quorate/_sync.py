"""The blocking client. Generated from `_async.py` by `tools/sync_twin.py`: change that file."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from datetime import datetime, timedelta
from types import TracebackType
from typing import Any, Generic, Literal, Self, TypeVar, Unpack, overload

from quorate import _contents, _native
from quorate._sync_datatypes import Counter, Map, Set
from quorate._sync_ranking import Ranking
from quorate._native import Absent, Context, Found, Scanned, Session, Stored, Updated
from quorate._types import BucketDefaults, Compression, ConflictRule, Data, Duration, Entries, EntriesOf, Level, Merge, Resolver, T, UpdateAction, WhenFull
from quorate.codecs import Codec
from quorate.errors import ForkedClientError, InvalidRequestError, QuorateError
from quorate.values import BucketInfo, Change, Explanation, Page, Ring, Stats

_V = TypeVar("_V")


class _Keyspace(Generic[T]):
    """The methods that buckets and groups share."""

    __slots__ = ("__weakref__", "_calls")

    _calls: _native.Bucket

    def __init__(self, calls: _native.Bucket) -> None:
        self._calls = calls

    def get(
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

        >>> stored = db.put("greeting", "hello")
        >>> found = db.get("greeting")
        >>> found.value
        b'hello'
        >>> db.get("no such key") is None
        True
        """
        return self._calls.get(key, renew, level, r, n, timeout)

    @overload
    def get_value(
        self, key: Data, default: None = None, *, renew: Duration | None = None, level: Level | None = None,
        r: int | None = None, n: int | None = None, timeout: Duration | None = None,
    ) -> T | None: ...
    @overload
    def get_value(
        self, key: Data, default: T, *, renew: Duration | None = None, level: Level | None = None,
        r: int | None = None, n: int | None = None, timeout: Duration | None = None,
    ) -> T: ...
    @overload
    def get_value(
        self, key: Data, default: _V, *, renew: Duration | None = None, level: Level | None = None,
        r: int | None = None, n: int | None = None, timeout: Duration | None = None,
    ) -> T | _V: ...
    def get_value(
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

        >>> db.bucket("settings", codec=quorate.codecs.json).get_value("limit", 10)
        10
        """
        found = self._calls.get(key, renew, level, r, n, timeout)
        return default if found is None else found.value

    def lookup(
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
        timeout: Duration | None = None,
    ) -> bool:
        """Checks whether a key has a value, without transferring the value.

        >>> db.exists("no such key")
        False
        """
        return self._calls.exists(key, level, r, n, timeout)

    @overload
    def put(
        self: _Keyspace[bytes], key: Data, value: Data, *, context: Context | None = None,
        ttl: Duration | None = None, expires_at: datetime | None = None, level: Level | None = None,
        w: int | None = None, n: int | None = None, timeout: Duration | None = None,
    ) -> Stored: ...
    @overload
    def put(
        self, key: Data, value: T, *, context: Context | None = None, ttl: Duration | None = None,
        expires_at: datetime | None = None, level: Level | None = None, w: int | None = None, n: int | None = None,
        timeout: Duration | None = None,
    ) -> Stored: ...
    def put(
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

        >>> stored = db.put("colour", "red")
        >>> stored = db.put("colour", "blue", context=stored.context)
        >>> stored.siblings
        1
        """
        return self._calls.put(key, value, context, ttl, expires_at, level, w, n, timeout)

    def touch(self, key: Data, ttl: Duration, *, timeout: Duration | None = None) -> bool:
        """Extends a key's life to at least `ttl` from now. Returns whether the key has a value.

        It never shortens a TTL or gives one to a value that has none; `expire` does. It writes no new version, so
        contexts stay valid, watches see no change, and a concurrent delete or put wins. It needs a majority of the
        key's owners at every consistency level.

        >>> stored = db.put("login", "ann", ttl=60)
        >>> db.touch("login", 1800)
        True
        """
        return self._calls.touch(ttl, key, timeout)

    def expire(self, key: Data, ttl: Duration | None, *, timeout: Duration | None = None) -> bool:
        """Makes a key expire `ttl` from now, or never for `None`. Returns whether the key has a value.

        Extending or removing a TTL is a `touch`. Setting or shortening one is a write, which is atomic in a
        strong bucket and merges for a counter, set or map. For other values, it needs cluster version 4, and a
        concurrent put or delete wins.

        >>> stored = db.put("code", "4711")
        >>> db.expire("code", 60)
        True
        """
        return self._calls.expire(key, ttl, timeout)

    def delete(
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

        >>> stored = db.put("draft", "...")
        >>> stored = db.delete("draft", context=stored.context)
        >>> db.exists("draft")
        False
        """
        return self._calls.delete(key, context, level, w, n, timeout)

    @overload
    def get_many(  # pyright: ignore[reportOverlappingOverload] (lists are invariant)
        self, keys: Iterable[Data], *, return_errors: Literal[False] = False, raise_errors: Literal[True] = True,
        level: Level | None = None, r: int | None = None, n: int | None = None, timeout: Duration | None = None,
    ) -> list[Found[T] | None]: ...
    @overload
    def get_many(
        self, keys: Iterable[Data], *, return_errors: bool = False, raise_errors: bool = True,
        level: Level | None = None, r: int | None = None, n: int | None = None, timeout: Duration | None = None,
    ) -> list[Found[T] | None | QuorateError]: ...
    def get_many(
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

        >>> stored = db.put("one", "1")
        >>> one, two = db.get_many(["one", "no such key"])
        >>> one.value, two
        (b'1', None)
        """
        return self._calls.get_many(keys, return_errors or not raise_errors, level, r, n, timeout)

    @overload
    def put_many(  # pyright: ignore[reportOverlappingOverload] (lists are invariant)
        self: _Keyspace[bytes], entries: Entries, *, return_errors: Literal[False] = False,
        ttl: Duration | None = None, level: Level | None = None, w: int | None = None, n: int | None = None,
        timeout: Duration | None = None,
    ) -> list[Stored]: ...
    @overload
    def put_many(  # pyright: ignore[reportOverlappingOverload]
        self, entries: EntriesOf[T], *, return_errors: Literal[False] = False, ttl: Duration | None = None,
        level: Level | None = None, w: int | None = None, n: int | None = None, timeout: Duration | None = None,
    ) -> list[Stored]: ...
    @overload
    def put_many(
        self: _Keyspace[bytes], entries: Entries, *, return_errors: bool, ttl: Duration | None = None,
        level: Level | None = None, w: int | None = None, n: int | None = None, timeout: Duration | None = None,
    ) -> list[Stored | QuorateError]: ...
    @overload
    def put_many(
        self, entries: EntriesOf[T], *, return_errors: bool, ttl: Duration | None = None, level: Level | None = None,
        w: int | None = None, n: int | None = None, timeout: Duration | None = None,
    ) -> list[Stored | QuorateError]: ...
    def put_many(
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

        >>> results = db.put_many({"a": "1", "b": "2"})
        >>> [result.siblings for result in results]
        [1, 1]
        """
        return self._calls.put_many(entries, ttl, return_errors, level, w, n, timeout)

    @overload
    def delete_many(  # pyright: ignore[reportOverlappingOverload] (lists are invariant)
        self, keys: Iterable[Data], *, return_errors: Literal[False] = False, level: Level | None = None,
        w: int | None = None, n: int | None = None, timeout: Duration | None = None,
    ) -> list[Stored]: ...
    @overload
    def delete_many(
        self, keys: Iterable[Data], *, return_errors: bool, level: Level | None = None, w: int | None = None,
        n: int | None = None, timeout: Duration | None = None,
    ) -> list[Stored | QuorateError]: ...
    def delete_many(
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

        >>> results = db.delete_many(["a", "b"])
        >>> len(results)
        2
        """
        return self._calls.delete_many(keys, return_errors, level, w, n, timeout)

    @overload
    def update(
        self: _Keyspace[bytes], key: Data, merge: Merge, *, ttl: Duration | None = None,
        level: Level | None = None, r: int | None = None, w: int | None = None, n: int | None = None,
        timeout: Duration | None = None,
    ) -> Updated[bytes]: ...
    @overload
    def update(
        self, key: Data, merge: Callable[[list[T]], T | UpdateAction], *,
        ttl: Duration | None = None,
        level: Level | None = None, r: int | None = None, w: int | None = None, n: int | None = None,
        timeout: Duration | None = None,
    ) -> Updated[T]: ...
    def update(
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
        >>> (db.update("cart", add_milk)).value
        b'milk'
        """
        update = self._calls.begin_update(key, ttl, level, r, w, n, timeout)
        try:
            while True:
                values = self._calls.update_read(update)
                updated = self._calls.update_write(update, merge(values))
                if updated is not None:
                    return updated
        finally:
            update.end()

    def increment(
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
        >>> visits.increment("visits of ann")
        1
        >>> visits.increment("visits of ann", 9)
        10
        """
        total = self._calls.increment(key, by, minimum, maximum, ttl, idempotency_key, timeout)
        return int(total[0])

    @overload
    def compare_and_set(
        self: _Keyspace[bytes], key: Data, expected: Data, value: Data, *, ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> Stored: ...
    @overload
    def compare_and_set(
        self, key: Data, expected: T, value: T, *, ttl: Duration | None = None, timeout: Duration | None = None,
    ) -> Stored: ...
    def compare_and_set(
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
        >>> stored = orders.put("order 17", "paid")
        >>> stored = orders.compare_and_set("order 17", "paid", "shipped")
        """
        return self._calls.compare_and_set(key, expected, value, ttl, timeout)

    def counter(self, key: Data) -> Counter:
        """Returns a handle to a counter that merges by itself.

        Counters, sets and maps need a bucket with siblings, which is the default. They stay writable during a network
        partition. A write's `ttl` applies to the whole key. A key of another type raises `InvalidRequestError`.

        >>> stored = db.counter("visitors").add(2)
        >>> db.counter("visitors").get()
        2
        """
        return Counter(self._calls, key)

    def set(self, key: Data) -> Set:
        """Returns a handle to a set of strings that merges by itself. See `counter`.

        >>> stored = db.set("tags").add("green", "loose")
        >>> sorted(db.set("tags").get())
        ['green', 'loose']
        """
        return Set(self._calls, key)

    def map(self, key: Data) -> Map:
        """Returns a handle to a map of JSON values and counters that merges by itself. See `counter`.

        >>> stored = db.map("sold").increment("tea", 2)
        >>> db.map("sold").top(10)
        [('tea', 2)]
        """
        return Map(self._calls, key)

    def lock(
        self, key: Data, *, ttl: Duration, wait: Duration = 0, holder: Data | None = None, auto_renew: bool = False
    ) -> Lock:
        """Acquires an exclusive lock on a key, held until it is released or `ttl` seconds have passed.

        Requires a strong bucket. The call waits up to `wait` seconds while the lock is held or its key is unavailable,
        and raises `ConflictError` if it is still held. If the lock is granted after the call was interrupted, the
        client releases it. `holder` is the value stored under the key while the lock is held; the default identifies
        the process.

        With `auto_renew`, the client renews the lock every third of `ttl` until it is released, lost or
        garbage-collected.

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

    def watch(
        self,
        prefix: Data | None = None,
        *,
        segment: tuple[int, int] | None = None,
        since: str | None = None,
        resync: bool = False,
        timeout: Duration | None = None,
    ) -> Watch[T]:
        """Watches this bucket or group for changes, optionally only for keys that start with `prefix`.

        To resume an earlier watch, pass its `token` as `since`. With `resync`, the watch recovers from a gap by listing
        all current values; see `Change.marker`. A `with` block starts the watch and closes it.
        `segment=(index, total)` watches one of `total` disjoint parts of a bucket, and polls only its owners.

        >>> moons = db.bucket("moons").watch()
        >>> moons.start()
        >>> stored = db.bucket("moons").put("io", "yellow")
        >>> change = next(moons)
        >>> change.key, change.value
        (b'io', b'yellow')
        """
        return Watch(self, self._calls.watch_pages(segment, prefix, since, resync, False, timeout), since)

    def explain(self, key: Data) -> Explanation:
        """Returns a key's partition and owners, and the nodes that would currently coordinate its requests.

        >>> len(db.explain("greeting").owners)
        3
        """
        return self._calls.explain(key)

    def _page(self, pages: _native.ScanPages) -> list[Scanned[T]]:
        return self._calls.scan_page(pages)

    def _pages(self, pages: _native.ScanPages) -> Iterator[Scanned[T]]:
        while page := self._calls.scan_page(pages):
            yield from page


class Bucket(_Keyspace[T]):
    """A namespace of keys, with default options for its calls. Created by `Client.bucket`.

    Keys and values are `str` (encoded as UTF-8) or bytes-like (not arrays), and results are `bytes`. With a codec, values are
    of its type instead: `Bucket[Product]`. Times are seconds or a `timedelta`. Options that a call omits come from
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

    def group(self, name: Data, *, expires_at: datetime | None = None) -> Group[T]:
        """Returns a handle to an ordered group, with this bucket's defaults and codec. It does not have to be created.

        With `expires_at`, everything that is written through the handle expires at that time, instead of after the
        bucket's `ttl`.

        >>> views = db.bucket("views", codec=quorate.codecs.text).group("ann")
        >>> results = views.put_many({"10:00": "tea", "10:05": "jam"})
        >>> page = views.list(reverse=True, values=True)
        >>> [item.value for item in page.items]
        ['jam', 'tea']
        """
        return Group(self._calls.group(name, expires_at))

    def changes(
        self,
        since: str | None = None,
        *,
        existing: bool = True,
        segment: tuple[int, int] | None = None,
        timeout: Duration | None = None,
    ) -> Feed[T]:
        """Reads this bucket's change feed, including the items of its groups. Enable the feed with `ensure_bucket`.

        `since` is the `token` of an earlier feed. Without one, the feed begins with the existing values, or from now if
        `existing` is false. `segment=(index, total)` reads one of `total` disjoint parts of the bucket. `timeout` applies
        to starting the feed. A `with` block starts the feed and closes it.
        """
        return Feed(self, self._calls.feed_pages(since, existing, segment, timeout), since)

    def ranking(self, name: Data, *, expires_at: datetime | None = None) -> Ranking:
        """Returns a handle to a ranking. It does not have to be created, and needs a bucket with siblings.

        With `expires_at`, it expires as a whole, like a `group`.

        >>> sold = db.bucket("sales", level="all").ranking("sold")
        >>> stored = sold.add("tea", 2)
        >>> sold.top(10)
        [('tea', 2)]
        """
        return Ranking(self._calls.group(name, expires_at))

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
    ) -> Iterator[Scanned[T]]:
        """Iterates over this bucket's keys in ring order, optionally with their values. `timeout` applies per page.

        The nodes send only keys that start with `prefix`, but still walk all of them; to list a few keys among many, use
        a `group`. The scan ends after `limit` keys. To resume it, pass the `cursor` of its last key as `after`.
        `segment=(index, total)` scans one of `total` disjoint parts of the keys, counted from 0.

        >>> stored = db.bucket("planets").put("mars", "red")
        >>> [each.key for each in db.bucket("planets").scan()]
        [b'mars']
        """
        return self._pages(self._calls.scan_pages(segment, prefix, after, limit, values, False, level, r, n, timeout))

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r})"


class Group(_Keyspace[T]):
    """Items that share a partition and can be listed in byte order of their sort keys. Created by `Bucket.group`.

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

    def list(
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
        return self._calls.list_page(prefix, start, end, after, limit, reverse, values, level, r, timeout)

    def count(self, *, level: Level | None = None, timeout: Duration | None = None) -> int:
        """Counts the items, at a cost in proportion to their number. `timeout` applies per page."""
        (count,) = self._calls.group_count(level, timeout)
        return int(count)

    def trim(self, *, keep_last: int, level: Level | None = None, timeout: Duration | None = None) -> int:
        """Like `clear`, but keeps the `keep_last` items with the highest sort keys. Returns how many it deleted."""
        if isinstance(keep_last, bool):
            raise TypeError("keep_last: expected an integer, not bool")
        (deleted,) = self._calls.group_trim(keep_last, level, timeout)
        return int(deleted)

    def clear(self, *, level: Level | None = None, timeout: Duration | None = None) -> int:
        """Deletes all items, and returns their number. It is not atomic, and `timeout` applies per page."""
        (deleted,) = self._calls.group_clear(level, timeout)
        return int(deleted)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.bucket_name!r}, {self.name!r})"


class Lock:
    """A lock acquired with `Bucket.lock`. It is released at the end of the `with` block.

    The lock also expires after its TTL, and a process can be paused until long after that. Send `token` with every
    write that the lock protects, and have the receiver reject tokens lower than the highest it has seen.

    Calls on a lock are serialized, and a call that has started runs to completion even if its caller is interrupted.
    """

    __slots__ = ("__weakref__", "_bucket", "_handle", "_key", "_token")

    def __init__(self, bucket: _Keyspace[Any], handle: _native.LockHandle, key: Data, token: int) -> None:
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

    def wait_lost(self) -> bool:
        """Waits until the lock is no longer held. Returns `True` if it was lost and `False` if it was released."""
        return self._bucket._wait_lost(self._handle)  # pyright: ignore[reportPrivateUsage] (it is for locks alone)

    def renew(self) -> None:
        """Resets the lock's TTL, retrying until the lock expires.

        Fails with `ConflictError` if the lock was released or deleted, or if it expired and another holder acquired it.
        """
        self._bucket._renew(self._handle)  # pyright: ignore[reportPrivateUsage] (it is for locks alone)

    def release(self) -> None:
        """Releases the lock. Releasing it again has no effect.

        Fails with `ConflictError` if the lock was deleted, or if it expired and another holder acquired it.
        """
        self._bucket._release(self._handle)  # pyright: ignore[reportPrivateUsage] (it is for locks alone)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._key!r}, token={self._token})"

    def __enter__(self) -> Self:
        if self._handle.is_released():
            raise InvalidRequestError("the lock was released; call `lock` to acquire it again", "invalid_request")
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


class _Changes(Generic[T]):
    """The methods that watches and feeds share."""

    __slots__ = ("__weakref__", "_bucket", "_changes", "_has_begun", "_is_closed", "_pages", "_token")

    def __init__(self, bucket: _Keyspace[T], pages: _native.ScanPages, since: str | None) -> None:
        self._bucket, self._pages, self._token = bucket, pages, since or ""
        self._changes: deque[Scanned[T]] = deque()
        self._has_begun = self._is_closed = False

    @property
    def token(self) -> str:
        """The resume token. Pass it as `since` in any language; the most recent changes may be delivered again."""
        return self._token

    def start(self) -> None:
        """Starts it if it has not started yet. Writes that begin after this call completes are not missed."""
        if not self._has_begun:
            self._read()
            self._has_begun = True

    def close(self) -> None:
        """Ends it, including any loop that is waiting for a change. `token` remains valid for resuming."""
        self._is_closed = True
        self._pages.end()

    def _read(self) -> None:
        page = self._bucket._page(self._pages)  # pyright: ignore[reportPrivateUsage]
        self._pages.taken()
        self._changes.extend(page)
        if not page and not self._is_closed:
            self._token = self._pages.token()

    def __iter__(self) -> Self:
        return self

    def _next(self) -> Scanned[T]:
        self.start()
        while not self._changes and not self._is_closed:
            self._read()
        if self._is_closed:
            raise StopIteration
        change = self._changes.popleft()
        if not self._changes:
            self._token = self._pages.token()
        return change

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


class Watch(_Changes[T]):
    """An endless iterator over changes, created by `Bucket.watch`.

    A watch delivers every write that a majority of the key's owners acknowledged after the watch started. Delivery is
    at least once and ordered per key. The watch survives node failures and ring changes, and waits while too few owners
    are reachable.

    It never skips changes silently. After a gap it raises `UnavailableError` with the code `compacted`, unless `resync`
    is enabled. A value that the bucket's codec rejects raises `DecodeError`; iterating again continues after it.
    """

    __slots__ = ()

    def __next__(self) -> Change[T]:
        change = self._next()
        return _contents.change(change, self._bucket._calls.has_codec)  # pyright: ignore[reportPrivateUsage]


class Feed(_Changes[T]):
    """An endless iterator that keeps a copy of a bucket up to date, created by `Bucket.changes`.

    The events of a key never go back, but they can repeat, and can skip intermediate values. Save `token` after handling
    an event. It stays valid for the bucket's retention time, through crashes and ring changes.
    """

    __slots__ = ()

    def __next__(self) -> _contents.TaggedFeedEvent[T]:
        return _contents.feed_event(self._next())


class Client(Bucket[bytes]):
    """A client for one cluster, created by `quorate.connect`. Its own methods use the URL's bucket, or `default`.

    The client sends each operation directly to an owner of its key and batches concurrent operations. Only a lazy client
    can be used in a child process after `fork`.

    One client per process is enough. It is safe to share between threads.
    """

    __slots__ = ()

    @overload
    def bucket(
        self, name: str, *, level: Level | None = None, r: int | None = None, w: int | None = None,
        timeout: Duration | None = None, ttl: Duration | None = None, codec: None = None,
        resolver: Resolver | None = None, traceparent: str | None = None, session: Session | None = None,
        max_staleness: Duration | None = None,
    ) -> Bucket[bytes]: ...
    @overload
    def bucket(
        self, name: str, *, level: Level | None = None, r: int | None = None, w: int | None = None,
        timeout: Duration | None = None, ttl: Duration | None = None, codec: Codec[_V],
        resolver: Callable[[list[_V]], _V] | None = None, traceparent: str | None = None,
        session: Session | None = None, max_staleness: Duration | None = None,
    ) -> Bucket[_V]: ...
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
    ) -> Bucket[Any]:
        """Returns a handle to the named bucket, with default options for its calls.

        * `codec` converts values, also for `update`, the resolver, scans and watches; see `quorate.codecs`.
        * `resolver` merges concurrent values when `found.value` is accessed.
        * `traceparent` attaches the calls to an application trace (a W3C header value).
        * `session` provides read-your-writes and monotonic reads; see `Session`.
        * `max_staleness` serves reads from the client's cache if the entry is at most this old. Use it for
          hot keys that rarely change.

        >>> from quorate.resolvers import union_of_lines
        >>> carts = db.bucket("carts", level="quorum", resolver=union_of_lines)
        >>> stored = carts.put("ann", "milk")
        >>> stored = carts.put("ann", "bread", context=Context.EMPTY)
        >>> carts.get("ann").value
        b'bread\\nmilk'
        """
        calls = self._calls.bucket(name, level, r, w, timeout, ttl, codec, resolver, traceparent, session, max_staleness)
        return Bucket(calls)

    @overload
    def ensure_bucket(
        self, name: str, *, conflict_rule: ConflictRule | None = None, level: Level | None = None, codec: None = None,
        max_bytes: int | str | None = None, when_full: WhenFull | None = None, compression: Compression | None = None,
        feed: Duration | str | None = None, deletion_protection: bool | None = None,
        resolver: Resolver | None = None, **defaults: Unpack[BucketDefaults],
    ) -> Bucket[bytes]: ...
    @overload
    def ensure_bucket(
        self, name: str, *, conflict_rule: ConflictRule | None = None, level: Level | None = None, codec: Codec[_V],
        max_bytes: int | str | None = None, when_full: WhenFull | None = None, compression: Compression | None = None,
        feed: Duration | str | None = None, deletion_protection: bool | None = None,
        resolver: Callable[[list[_V]], _V] | None = None, **defaults: Unpack[BucketDefaults],
    ) -> Bucket[_V]: ...
    def ensure_bucket(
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
    ) -> Bucket[Any]:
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

        >>> names = db.ensure_bucket("strong", conflict_rule="strong")
        """
        bucket: Bucket[Any] = self.bucket(name, level=level, codec=codec, resolver=resolver, **defaults)
        size = None if max_bytes is None else str(max_bytes)
        retention = None if feed is None else str(feed.total_seconds() if isinstance(feed, timedelta) else feed)
        protection = None if deletion_protection is None else str(deletion_protection).lower()
        bucket._calls.ensure_bucket(conflict_rule, level, size, when_full, compression, retention, protection)
        # The bucket has this level now. On the handle, it would turn off a client's each_quorum.
        return self.bucket(name, codec=codec, resolver=resolver, **defaults) if level == "quorum" else bucket

    def buckets(self, *, timeout: Duration | None = None) -> list[BucketInfo]:
        """Lists the buckets that have properties of their own, evict or compress. It reads no keys, so it omits all other buckets."""
        (listed,) = self._calls.buckets(timeout)
        return [BucketInfo(**each) for each in json.loads(listed)]

    def empty_bucket(self, name: str, *, timeout: Duration | None = None) -> int:
        """Deletes all keys and groups of a bucket, and returns the number of keys and items.

        It is not atomic, and is safe to repeat. `timeout` limits the whole call; the client's applies to each step.
        """
        (count,) = self.bucket(name)._calls.empty_bucket(timeout)
        return int(count)

    def drop_bucket(self, name: str, *, timeout: Duration | None = None) -> None:
        """Like `empty_bucket`, and then resets the bucket's properties and storage options. A strong bucket stays strong."""
        self.bucket(name)._calls.drop_bucket(timeout)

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
    ) -> Iterator[Scanned]:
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
    ) -> Watch:
        """Watches all buckets for changes."""
        return Watch(self, self._calls.watch_pages(segment, prefix, since, resync, True, timeout), since)

    @property
    def ring(self) -> Ring:
        """The client's current ring layout. A lazy client has one after its first call.

        >>> len(db.ring.nodes)
        3
        """
        return self._calls.ring()

    def stats(self) -> Stats:
        """Returns the client's statistics and its view of each node."""
        return self._calls.stats()

    def ping(self) -> dict[str, float | QuorateError]:
        """Returns the round-trip time to each node in seconds, or its error, keyed by node name.

        >>> len(db.ping())
        3
        """
        return self._calls.ping()

    def close(self) -> None:
        """Closes the client. In-flight calls either complete or raise `ClientClosedError`.

        In a child process after `fork` this does nothing, so it is safe to leave a `with` block there.
        """
        with suppress(ForkedClientError):
            self._calls.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
