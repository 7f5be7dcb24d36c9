"""A cache backend for Django. Install it with `quorate[django]`. Sessions are in `quorate.django.sessions`.

CACHES = {"default": {"BACKEND": "quorate.django.Cache", "LOCATION": "quorate://127.0.0.1:7601"}}
"""

from __future__ import annotations

import pickle
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Any

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache, default_key_func

from quorate import QuorateError
from quorate._adapter import MISS, CacheOptions, decode, encode, is_counter, storage, stored_key

__all__ = ["Cache"]

_TTL_MIN = 0.001
"""The shortest TTL, in seconds."""


class Cache(BaseCache):
    """Keeps pickled values in the bucket in the URL's path, or in `django-cache`.

    Without `LOCATION`, it uses the cluster of `quorate.from_env`. With `max_bytes` in `OPTIONS`, the bucket evicts
    entries at that size per node, unless `when_full` is `reject`. A `set` that does not fit is skipped and
    logged, unless the old entry stays or the option `strict_writes` is set. `add`, `incr` and `decr` are never skipped,
    and are atomic only if the option `conflict_rule` is `strong`, the default.
    """

    def __init__(self, location: str | Sequence[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        # Django's own options are in upper case, and those of its Redis and Memcached backends in lower case.
        options = {name.lower(): value for name, value in params.get("OPTIONS", {}).items()}
        url = location if isinstance(location, str) else ",".join(location)
        limits = options.get("max_bytes"), options.get("when_full"), bool(options.get("strict_writes"))
        has_usual_keys = self.key_func is default_key_func and type(self).make_key is BaseCache.make_key
        cache = CacheOptions(*limits, f"{self.key_prefix}:" if has_usual_keys else "", "pickle")
        self._storage = storage(url, "django-cache", options.get("conflict_rule", "strong"), cache)

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        value = self._storage.load(self._key(key, version), _decode)
        return default if value is MISS else value

    def has_key(self, key: Any, version: int | None = None) -> bool:
        return self._storage.load(self._key(key, version), _decode) is not MISS

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        return self._storage.add(self._key(key, version), encode(value, pickle.dumps), self._ttl(timeout), _decode)

    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        self._storage.set(self._key(key, version), encode(value, pickle.dumps), self._ttl(timeout), is_reported=False)

    def get_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        """Unlike `add`, this skips a write that does not fit, because it promises only a value."""
        if (value := self.get(key, MISS, version)) is not MISS:
            return value
        value = default() if callable(default) else default
        try:
            self.add(key, value, timeout, version)
        except QuorateError as error:
            if not self._storage.suppresses(error):
                raise
        return self.get(key, value, version)

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        return self._storage.touch(self._key(key, version), self._ttl(timeout), _decode)

    def delete(self, key: Any, version: int | None = None) -> bool:
        return self._storage.delete(self._key(key, version))

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        name = self._key(key, version)
        found = self._storage.bucket.get(name)
        if found is None or self._storage.decoded(found, _decode) is MISS:
            raise ValueError(f"Key {key!r} not found")
        if not is_counter(found.value):
            raise TypeError(f"the value of {key!r} is not a 64-bit integer; nothing was changed")
        # If the key expires after the read, the increment must not create a counter that stays for ever.
        end = found.expires_at
        ttl = None if end is None else max((end - datetime.now(UTC)).total_seconds(), _TTL_MIN)
        return self._storage.increment(name, delta, ttl, _decode)

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        names = {key: self._key(key, version) for key in keys}
        results = zip(names, self._storage.bucket.get_many(names.values()), strict=True)
        return {key: value for key, found in results if (value := self._storage.decoded(found, _decode)) is not MISS}

    def set_many(self, data: dict[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> list[Any]:
        entries = [(self._key(key, version), encode(value, pickle.dumps)) for key, value in data.items()]
        results = zip(data, self._storage.set_many(entries, self._ttl(timeout)), strict=True)
        return [key for key, is_stored in results if not is_stored]

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        self._storage.delete_many([self._key(key, version) for key in keys])

    def clear(self) -> None:
        """Deletes the entries that have this cache's `KEY_PREFIX`, and no other keys."""
        self._storage.clear()

    # The base class runs the other async methods in a thread. It would split these into single reads and writes.

    async def aincr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        return await sync_to_async(self.incr)(key, delta, version)

    async def aget_or_set(
        self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        return await sync_to_async(self.get_or_set)(key, default, timeout, version)

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        return await sync_to_async(self.get_many)(keys, version)

    async def aset_many(
        self, data: dict[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        return await sync_to_async(self.set_many)(data, timeout, version)

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        await sync_to_async(self.delete_many)(keys, version)

    def _key(self, key: Any, version: int | None) -> bytes:
        return stored_key(self.make_and_validate_key(key, version))

    def _ttl(self, timeout: Any) -> float | None:
        return self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout


def _decode(data: bytes) -> Any:
    return decode(data, pickle.loads)
