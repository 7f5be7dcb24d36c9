"""Backends for cachelib, Flask-Caching and Flask-Session. Install them with `quorate[cachelib]`."""

from __future__ import annotations

from datetime import timedelta
from itertools import islice
from typing import Any

from cachelib import BaseCache
from cachelib.serializers import BaseSerializer

from quorate import Found
from quorate._adapter import (
    LOGGED_OUT,
    LOGGED_OUT_SECONDS,
    CacheOptions,
    LoggedOut,
    decode,
    encode,
    is_over,
    storage,
    stored_key,
    unless_logged_out,
)
from quorate._types import WhenFull

__all__ = ["Cache", "SessionCache"]

_Timeout = int | timedelta | None

_DELETE_BATCH = 1000
"""How many keys `clear` holds in memory: one page of a scan."""


class Cache(BaseCache):
    """Keeps pickled values in a strong bucket: the one in the URL's path, or `cachelib`.

    Without a URL, it uses the cluster of `quorate.from_env`. A timeout of 0 means no expiry. If the cluster is
    unavailable, calls raise `QuorateError`, except that `set_many` and `delete_many` report the keys that succeeded.

    With `max_bytes`, the bucket evicts entries at that size per node, unless `when_full` is `reject`. A write that does
    not fit is skipped and logged.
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
    ) -> None:
        super().__init__(default_timeout, ignore_delete_many_errors)
        self.key_prefix = key_prefix or ""
        options = CacheOptions(max_bytes, when_full)
        if self._holds_sessions and options != (None, None):
            raise TypeError("SessionCache takes neither max_bytes nor when_full, because eviction would end sessions")
        self._storage = storage(url, self._default_bucket, None if self._holds_sessions else options)

    def get(self, key: str) -> Any:
        return self._decode(self._storage.bucket.get(self._key(key)))

    def get_many(self, *keys: str) -> list[Any]:
        return [self._decode(found) for found in self._storage.bucket.get_many(map(self._key, keys), raise_errors=True)]

    def has(self, key: str) -> bool:
        return self._storage.bucket.exists(self._key(key))

    def add(self, key: str, value: Any, timeout: _Timeout = None) -> bool:
        return self._storage.add(self._key(key), self._encode(value), self._ttl(timeout))

    def set(self, key: str, value: Any, timeout: _Timeout = None) -> bool:
        return self._storage.set(self._key(key), self._encode(value), self._ttl(timeout))

    def set_many(self, mapping: dict[str, Any], timeout: _Timeout = None) -> list[Any]:
        entries = [(self._key(key), self._encode(value)) for key, value in mapping.items()]
        results = zip(mapping, self._storage.set_many(entries, self._ttl(timeout)), strict=True)
        return [key for key, is_stored in results if is_stored]

    def delete(self, key: str) -> bool:
        return self._storage.delete(self._key(key))

    def delete_many(self, *keys: str) -> list[Any]:
        results = zip(keys, self._storage.delete_many([self._key(key) for key in keys]), strict=True)
        errors = {key: result for key, result in results if isinstance(result, Exception)}
        if errors and not self.ignore_delete_many_errors:
            raise RuntimeError(f"these keys may not have been deleted: {list(errors)}") from next(iter(errors.values()))
        return [key for key in keys if key not in errors]

    def clear(self) -> bool:
        """Deletes the keys that have this cache's prefix."""
        if not self.key_prefix:
            self._storage.clear()
            return True
        bucket = self._storage.bucket
        keys = (each.key for each in bucket.scan(prefix=self.key_prefix))
        is_cleared = True
        while batch := list(islice(keys, _DELETE_BATCH)):
            is_cleared &= not any(isinstance(result, Exception) for result in bucket.delete_many(batch))
        return is_cleared

    def inc(self, key: str, delta: int = 1) -> int:
        """Adds atomically. A new counter gets the default timeout, and an existing one keeps its expiry."""
        return self._storage.increment(self._key(key), delta, self._ttl(None))

    def dec(self, key: str, delta: int = 1) -> int:
        return self.inc(key, -delta)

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
        return None if found is None or found.value == LOGGED_OUT else decode(found.value, self.serializer.loads)


class SessionCache(Cache):
    """A cache for Flask-Session, in the bucket in the URL's path or in `flask-sessions`.

    After `delete`, it refuses to `set` the key for a day. Flask-Session saves a session at the end of every request,
    which in an ordinary cache undoes a concurrent logout.
    """

    _default_bucket = "flask-sessions"
    _holds_sessions = True

    def has(self, key: str) -> bool:
        return self.get(key) is not None

    def set(self, key: str, value: Any, timeout: _Timeout = None) -> bool:
        if is_over(ttl := self._ttl(timeout)):
            self.delete(key)
            return True
        try:
            self._storage.bucket.update(self._key(key), unless_logged_out(self._encode(value)), ttl=ttl)
        except LoggedOut:
            return False
        return True

    def delete(self, key: str) -> bool:
        existed = self.has(key)
        self._storage.set(self._key(key), LOGGED_OUT, LOGGED_OUT_SECONDS)
        return existed

    # The batches of `Cache` would bypass `set` and `delete`.

    def set_many(self, mapping: dict[str, Any], timeout: _Timeout = None) -> list[Any]:
        return BaseCache.set_many(self, mapping, timeout)

    def delete_many(self, *keys: str) -> list[Any]:
        return BaseCache.delete_many(self, *keys)
