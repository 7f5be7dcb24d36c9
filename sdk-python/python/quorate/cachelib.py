"""Backends for cachelib, Flask-Caching and Flask-Session. Install them with `quorate[cachelib]`."""

from __future__ import annotations

import inspect
import pickle
import re
import time
from collections.abc import Iterable
from contextvars import ContextVar
from datetime import timedelta
from typing import Any, NamedTuple, cast

from cachelib import BaseCache
from cachelib.serializers import BaseSerializer

from quorate import Found
from quorate._adapter import (
    LOGGED_OUT,
    LOGGED_OUT_SECONDS,
    MISS,
    CacheOptions,
    Fields,
    LoggedOut,
    Storage,
    decode,
    encode,
    is_over,
    session_fields,
    sibling_logout_expiry,
    storage,
    stored_key,
    stored_prefix,
)
from quorate._session_merge import SessionMerger
from quorate._types import ConflictRule, WhenFull

__all__ = ["Cache", "SessionCache"]

_Timeout = int | timedelta | None

_GENERATION = re.compile(rb"\.generation=(\d+)\Z")
"""Follows a session's pickle, where `pickle.loads` and thus earlier releases ignore it. Each `clear()` raises it."""


class _Loaded(NamedTuple):
    cache: SessionCache
    key: str
    data: bytes
    names: list[str]
    """The very objects that `get` returned as the session's keys."""


_loaded: ContextVar[_Loaded | None] = ContextVar("quorate.cachelib.loaded", default=None)
"""The session that the current request has loaded. Flask-Session does not tell `set` what has changed."""


class Cache(BaseCache):
    """Keeps pickled values in the bucket in the URL's path, or in `cachelib`.

    Without a URL, it uses the cluster of `quorate.from_env`. A timeout of 0 means no expiry. If the cluster is
    unavailable, calls raise `QuorateError`.

    With `max_bytes`, the bucket evicts entries at that size per node, unless `when_full` is `reject`. A `set` that does
    not fit is skipped and logged, or with `strict_writes` fails and keeps the old entry. `add`, `inc` and `dec` are
    never skipped, and are atomic only if `conflict_rule` is `strong`.
    """

    serializer = BaseSerializer()
    _default_bucket = "cachelib"
    _holds_sessions = False

    def __init__(
        self,
        url: str | None = None,
        default_timeout: int | timedelta = 300,
        *,
        key_prefix: str | None = None,
        ignore_delete_many_errors: bool = True,
        max_bytes: int | str | None = None,
        when_full: WhenFull | None = None,
        conflict_rule: ConflictRule = "strong",
        strict_writes: bool = False,
    ) -> None:
        super().__init__(default_timeout, ignore_delete_many_errors)
        self.key_prefix = (key_prefix or "") + _flask_caching_prefix()
        if self._holds_sessions and (max_bytes, when_full) != (None, None):
            raise TypeError("SessionCache takes neither max_bytes nor when_full, because eviction would end sessions")
        self._url = url
        self._options: tuple[int | str | None, WhenFull | None, bool] = max_bytes, when_full, strict_writes
        self._rule: ConflictRule = conflict_rule
        # Refuses a malformed URL at once.
        _ = self._storage

    def get(self, key: str) -> Any:
        return self._decode(self._storage.bucket.get(self._key(key)))

    def get_many(self, *keys: str) -> list[Any]:
        return [self._decode(found) for found in self._storage.bucket.get_many(map(self._key, keys))]

    def has(self, key: str) -> bool:
        return self._storage.load(self._key(key), self._parse) is not MISS

    def add(self, key: str, value: Any, timeout: _Timeout = None) -> bool:
        return self._storage.add(self._key(key), self._encode(value), self._ttl(timeout), self._parse)

    def set(self, key: str, value: Any, timeout: _Timeout = None) -> bool:
        return self._storage.set(self._key(key), self._encode(value), self._ttl(timeout))

    def set_many(self, mapping: dict[str, Any], timeout: _Timeout = None) -> list[Any]:
        entries = [(self._key(key), self._encode(value)) for key, value in mapping.items()]
        results = zip(mapping, self._storage.set_many(entries, self._ttl(timeout)), strict=True)
        return [key for key, is_stored in results if is_stored]

    def delete(self, key: str) -> bool:
        return self._storage.delete(self._key(key))

    def delete_many(self, *keys: str) -> list[Any]:
        self._storage.delete_many([self._key(key) for key in keys])
        return list(keys)

    def clear(self) -> bool:
        """Deletes the entries that have this cache's prefix, and no other keys."""
        self._storage.clear()
        return True

    def inc(self, key: str, delta: int = 1) -> int:
        """Adds atomically. A new counter gets the default timeout, and an existing one keeps its expiry."""
        return self._storage.increment(self._key(key), delta, self._ttl(None), self._parse)

    def dec(self, key: str, delta: int = 1) -> int:
        return self.inc(key, -delta)

    @property
    def _storage(self) -> Storage:
        """An application may set `key_prefix` or `serializer` after creating the cache."""
        options = CacheOptions(*self._options, self.key_prefix, "pickle" if self._pickles else "serialized")
        return storage(self._url, self._default_bucket, self._rule, None if self._holds_sessions else options)

    def _key(self, key: str) -> bytes:
        return stored_key(f"{self.key_prefix}{key}")

    def _ttl(self, timeout: _Timeout) -> int | None:
        return self._normalize_timeout(timeout) or None

    def _encode(self, value: Any) -> bytes:
        return encode(value, self._serialize)

    def _serialize(self, value: Any) -> bytes:
        data = self.serializer.dumps(value)
        if data is None:
            raise TypeError(f"the cache's serializer cannot store this {type(value).__name__}; nothing was changed")
        return data

    def _decode(self, found: Found | None) -> Any:
        value = self._storage.decoded(found, self._parse)
        return None if value is MISS else value

    def _parse(self, data: bytes) -> Any:
        # The default serializer would log every failure, and return what looks like a stored `None`.
        return decode(data, pickle.loads if self._pickles else self.serializer.loads)

    @property
    def _pickles(self) -> bool:
        return type(self.serializer) is BaseSerializer


class SessionCache(Cache):
    """A cache for Flask-Session, in the bucket in the URL's path or in `flask-sessions`.

    After `delete`, it refuses to `set` the key for a day. Flask-Session saves a session at the end of every request,
    which in an ordinary cache undoes a concurrent logout. For the same reason, a `set` after a `get` never restores a
    field that another request has removed meanwhile.

    Of concurrent saves, one wins whole. With `identity_fields`, the fields that say who is logged in, the changes of
    one user are merged instead.
    """

    _default_bucket = "flask-sessions"
    _holds_sessions = True

    def __init__(
        self,
        url: str | None = None,
        default_timeout: int | timedelta = 300,
        *,
        identity_fields: Iterable[str] | None = None,
        **options: Any,
    ) -> None:
        super().__init__(url, default_timeout, **options)
        self._merger = SessionMerger(identity_fields, self._serialize)

    def get(self, key: str) -> Any:
        found = self._storage.get(self._key(key))
        value = self._decode(found)
        _loaded.set(None if found is None or value is None else _Loaded(self, key, found.value, list(value)))
        return value

    def set(self, key: str, value: Any, timeout: _Timeout = None) -> bool:
        if is_over(ttl := self._ttl(timeout)):
            self.delete(key)
            return True
        bucket, data, loaded, is_cleared = self._storage.bucket, self._encode(value), None, False
        if (last := _loaded.get()) and last[:2] == (self, key):
            loaded = last.data
            # A mere copy with new keys must not undo a logout.
            is_cleared = _is_cleared(last.names, value) and not self._merger.equal(self._fields(loaded), value)
            _loaded.set(None)
        # Where a cut-off region has changed the session, a new version of the old data would compete with the change.
        may_touch = self._storage.rule != "strong" and loaded and self._fields(loaded) == value
        # A touch also succeeds on the marker of a logout.
        if may_touch and ttl and bucket.touch(self._key(key), ttl) and self.has(key):
            return True
        is_saved = True

        def merge(stored: list[bytes]) -> bytes:
            nonlocal is_saved
            merged, is_saved = self._merge(loaded, data, stored, is_cleared)
            if not (self._pickles and isinstance(value, dict)):
                return merged
            generation = max([1, *map(_generation, stored)])
            # A count would repeat: in a cut-off region, and after an earlier release has saved the session.
            return merged + b"generation=%d" % (max(generation + 1, time.time_ns()) if is_cleared else generation)

        try:
            bucket.update(self._key(key), merge, ttl=ttl)
        except LoggedOut:
            return False
        return is_saved

    def delete(self, key: str) -> bool:
        found = self._storage.bucket.get(self._key(key))
        self._log_out(self._key(key), found)
        return found is not None and found.value != LOGGED_OUT

    def clear(self) -> bool:
        """Deletes all sessions that have this cache's prefix, and no other keys."""
        # Other data is recognized without unpickling it.
        start = b"!\x80" if self._pickles else b"!"
        for each in self._storage.bucket.scan(prefix=stored_prefix(self.key_prefix), values=True):
            if each.found is not None and each.found.value.startswith(start):
                self._log_out(each.key, each.found)
        return True

    def _log_out(self, key: bytes, found: Found | None) -> None:
        if self._storage.rule == "strong":
            self._storage.bucket.put(key, LOGGED_OUT, ttl=LOGGED_OUT_SECONDS)
        else:
            self._storage.bucket.put(key, LOGGED_OUT, **sibling_logout_expiry(found))

    def _merge(self, loaded: bytes | None, data: bytes, stored: list[bytes], is_cleared: bool) -> tuple[bytes, bool]:
        if stored in ([], [loaded]):
            return data, True
        before, own = self._fields(loaded) or {}, self._fields(data) or {}
        if LOGGED_OUT in stored:
            # Showing the last flashed message also deletes a session. That must not discard a login.
            if before.keys() - {"_permanent"} != {"_flashes"} or own.keys() <= before.keys():
                raise LoggedOut
            before.pop("_permanent", None)
        if is_cleared or not (loaded and before and own):
            return data, True
        newest = max(reversed(stored), key=_generation)
        if _generation(newest) > max(_generation(loaded), 1):
            return _GENERATION.sub(b".", newest), False
        current = [it for it in stored if _generation(it) in (0, _generation(newest))]
        versions = [fields for fields in map(self._fields, current) if fields is not None]
        merged, is_saved = self._merger.merge(before, own, versions)
        return self._encode(merged), is_saved

    def _fields(self, data: bytes | None) -> Fields | None:
        fields: Fields = self._storage.decoder(data, self._parse) if data else {}
        return None if fields is MISS else fields

    def _parse(self, data: bytes) -> Fields:
        return session_fields(super()._parse(data))

    # The batches of `Cache` would bypass `set` and `delete`.

    def set_many(self, mapping: dict[str, Any], timeout: _Timeout = None) -> list[Any]:
        return BaseCache.set_many(self, mapping, timeout)

    def delete_many(self, *keys: str) -> list[Any]:
        return BaseCache.delete_many(self, *keys)


def _generation(data: bytes) -> int:
    """1 for a session that was never cleared, and 0 if an earlier release or another serializer has written it."""
    return int(match[1]) if (match := _GENERATION.search(data)) else 0


def _is_cleared(loaded: list[str], session: object) -> bool:
    """Whether Flask-Session's `clear` has run, which removes every key and then sets `_permanent`.

    A dict keeps its key objects when it is copied or assigned to, so a different object means that a key was removed.
    """
    objects = {name: name for name in cast("Fields", session)} if isinstance(session, dict) else {}
    # Python shares the objects of small integers and single characters, so those prove nothing.
    witnesses = [name for name in loaded if type(name) is str and len(name) > 1]
    kept = [name for name in witnesses if objects.get(name) is name]
    return "_permanent" in objects and ("_permanent" not in kept if "_permanent" in loaded else not kept)


def _flask_caching_prefix() -> str:
    """The `CACHE_KEY_PREFIX` of the Flask-Caching that is creating this backend, if any.

    Flask-Caching passes no configuration to a backend with "cachelib" in its import path, and does not keep it either,
    so only its stack frame has it. Its default prefix is left out, as in the keys that earlier releases wrote.
    """
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_globals.get("__name__") == "flask_caching" and "config" in frame.f_locals:
            prefix = frame.f_locals["config"].get("CACHE_KEY_PREFIX")
            return "" if prefix in (None, "flask_cache_") else str(prefix)
        frame = frame.f_back
    return ""
