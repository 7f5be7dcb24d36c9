"""What the framework adapters share: a bucket that is claimed on first use, and the format of keys and values.

It imports no framework.
"""

from __future__ import annotations

import hashlib
import logging
import re
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any, Literal, NamedTuple, TypedDict, cast

from quorate import AsyncClient, Bucket, Client, ConflictError, Context, Found, QuorateError, connect, from_env
from quorate._types import ConflictRule, WhenFull

type SessionRule = Literal["strong"] | Literal["siblings"]
Fields = dict[str, Any]
type Decode = Callable[[bytes], Any]

MISS: Any = object()
"""The result of reading an absent or undecodable value. A cache can hold `None`."""

KEY_BYTES_MAX = 1024
"""The longest key that nodes accept."""

LOGGED_OUT = b""
"""Replaces a removed session where a framework does not tell the store whether it is creating or updating one."""

LOGGED_OUT_SECONDS = 24 * 3600
"""How long `LOGGED_OUT` stays. It must outlast every request that loaded the session before the logout."""

_SIBLING_SECONDS = 31 * 24 * 3600
"""How long `LOGGED_OUT` outlasts its session where a cut-off region may renew that: the longest default lifetime."""

_LASTING_SECONDS = 100 * 365 * 24 * 3600
"""In a cache without a prefix, only a TTL tells an integer from an application's counter, which `clear` must spare."""

_PREFIX_BYTES_MAX = KEY_BYTES_MAX - 64
"""A longer prefix is cut where the hash of a long key begins."""

_LOG_INTERVAL_SECONDS = 60
"""A full cache skips every write, which must not flood the log."""

_SERIALIZED = b"!"
_COUNTER = re.compile(rb"\s*[+-]?\d+\s*")
_COUNTER_RANGE = range(-(2**63), 2**63)

_log = logging.getLogger("quorate.cache")


class LoggedOut(Exception):
    """Aborts the update of a session that was removed."""


class Expiry(TypedDict, total=False):
    """The arguments of a put that say when its value expires."""

    ttl: float
    expires_at: datetime


class CacheOptions(NamedTuple):
    """The options of a cache. `max_bytes` implies eviction, and `strict_writes` turns off skipping."""

    max_bytes: int | str | None
    when_full: WhenFull | None
    strict_writes: bool
    prefix: str
    """What all of the cache's keys start with."""
    format: Literal["pickle", "serialized"]


class Decoder:
    """Turns the values of a bucket that cannot be decoded into misses, and logs the first."""

    def __init__(self, bucket: str) -> None:
        self._bucket, self._has_logged = bucket, False

    def __call__(self, data: bytes, decode: Decode) -> Any:
        try:
            return decode(data)
        except Exception as error:  # Unpickling can raise anything.
            if not self._has_logged:
                self._has_logged = True
                # The key may be a session ID, and the error's message may quote the value.
                message = "cannot decode a value in the bucket %s (%s); such values are misses until they are replaced"
                _log.warning(message, self._bucket, type(error).__name__)
            return MISS


class Storage:
    """An adapter's bucket. Nothing is sent until its first use.

    A cache skips a write that does not fit if its caller can tell, or finds a miss afterward. Sessions never skip.
    """

    def __init__(self, client: Client, name: str, cache: CacheOptions | None, rule: ConflictRule) -> None:
        if cache is None:
            check_session_rule(rule)
        self.rule: ConflictRule = rule
        self.decoder = Decoder(name)
        self._client, self._name, self._cache = client, name, cache
        self._exists = False
        self._next_log = time.monotonic()

    @property
    def bucket(self) -> Bucket:
        # Threads may race here, which is harmless. A lock could be inherited in its locked state by a forked child.
        if not self._exists:
            self._claim()
            self._exists = True
        return self._client.bucket(self._name, level=level_for(self._client, self.rule), resolver=latest)

    def get(self, key: bytes) -> Found | None:
        found = self.bucket.get(key)
        return None if found is None or self._is_logout(found) else found

    def load(self, key: bytes, decode: Decode) -> Any:
        """Returns the key's decoded value, or `MISS`."""
        return self.decoded(self.bucket.get(key), decode)

    def decoded(self, found: Found | None, decode: Decode) -> Any:
        return MISS if found is None or self._is_logout(found) else self.decoder(found.value, decode)

    def add(self, key: bytes, value: bytes, ttl: float | None, decode: Decode) -> bool:
        """Writes a value unless the key has a decodable one. With a `ttl` that is not positive, it only checks.

        It is never skipped, because false means that the key has a value.
        """
        if is_over(ttl) or self.rule != "strong":
            if (is_free := self._vacate(key, decode)) and not is_over(ttl):
                self.bucket.put(key, value, ttl=self._ttl(value, ttl))
            return is_free
        while True:
            try:
                self.bucket.put(key, value, context=Context.ABSENT, ttl=self._ttl(value, ttl))
                return True
            except ConflictError:
                if not self._vacate(key, decode):
                    return False
            except QuorateError as error:
                if self._may_skip(error) and not self._vacate(key, decode):
                    return False
                raise

    def set(self, key: bytes, value: bytes, ttl: float | None, *, is_reported: bool = True) -> bool:
        """Writes a value, or deletes the key if `ttl` is not positive. Returns false if the write was skipped.

        Unless the result `is_reported` to the application, a write that leaves the old value is not skipped.
        """
        if is_over(ttl):
            self.delete_many([key])
            return True
        try:
            self.bucket.put(key, value, ttl=self._ttl(value, ttl))
        except QuorateError as error:
            if self._skip(key, error) and not is_reported:
                raise
            return False
        return True

    def set_many(self, entries: list[tuple[bytes, bytes]], ttl: float | None) -> list[bool]:
        """Like `set`, in batches. Returns whether each value was stored, which is false only if it did not fit."""
        if is_over(ttl):
            self.delete_many([key for key, _ in entries])
            return [True] * len(entries)
        batches: dict[float | None, list[tuple[bytes, bytes]]] = {}
        for key, value in entries:
            batches.setdefault(self._ttl(value, ttl), []).append((key, value))
        errors: dict[bytes, QuorateError] = {}
        for batch_ttl, batch in batches.items():
            results = zip(batch, self.bucket.put_many(batch, ttl=batch_ttl, return_errors=True), strict=True)
            errors |= {key: result for (key, _), result in results if isinstance(result, QuorateError)}
        for key, error in errors.items():
            if self._may_skip(error):
                self._skip(key, error)
            elif not _does_not_fit(error):
                raise error
        return [key not in errors for key, _ in entries]

    def touch(self, key: bytes, ttl: float | None, decode: Decode) -> bool:
        """Sets the TTL of a key, and returns whether it has a value."""
        if is_over(ttl):
            return self.delete(key)
        while (found := self.get(key)) is not None and self.decoded(found, decode) is not MISS:
            try:
                self.bucket.put(key, found.value, context=found.context, ttl=self._ttl(found.value, ttl))
            except ConflictError:
                continue
            except QuorateError as error:
                if self._skip(key, error):
                    raise
                return False
            return True
        return False

    def increment(self, key: bytes, delta: int, ttl: float | None, decode: Decode) -> int:
        """Returns the sum. An undecodable value counts as absent, but a decodable one must be an integer."""
        with suppress(ValueError):
            return self._increment(key, delta, ttl)
        self._vacate(key, decode)
        return self._increment(key, delta, ttl)

    def delete(self, key: bytes) -> bool:
        """Deletes a key and returns whether it had a value."""
        while (found := self.get(key)) is not None:
            with suppress(ConflictError):
                self.bucket.delete(key, context=found.context)
                return True
        return False

    def delete_many(self, keys: list[bytes]) -> None:
        for key, result in zip(keys, self.bucket.delete_many(keys, return_errors=True), strict=True):
            # A full bucket refuses to delete an absent key, which is not an error.
            if _does_not_fit(result):
                self.delete(key)
            elif isinstance(result, QuorateError):
                raise result

    def clear(self) -> None:
        """Deletes a cache's entries, and no other keys."""
        assert self._cache is not None
        self.bucket._calls.clear_cache(self._cache.format, stored_prefix(self._cache.prefix))  # pyright: ignore[reportPrivateUsage]

    def suppresses(self, error: QuorateError) -> bool:
        """Whether a write that has failed with this error is skipped, which it logs."""
        if not self._may_skip(error):
            return False
        if (now := time.monotonic()) >= self._next_log:
            self._next_log = now + _LOG_INTERVAL_SECONDS
            _log.warning("the cache %s skipped a write: %s", self._name, error)
        return True

    def _claim(self) -> None:
        calls = self._client.bucket(self._name)._calls  # pyright: ignore[reportPrivateUsage]
        if (cache := self._cache) is None:
            calls.claim_bucket(self.rule, None, None, None, None)
            return
        size = None if cache.max_bytes is None else str(cache.max_bytes)
        for reason in calls.claim_bucket(self.rule, cache.format, stored_prefix(cache.prefix), size, cache.when_full):
            message = "the cache %s ignores max_bytes and when_full until it restarts: %s"
            _log.warning(message, self._name, reason.decode())

    def _increment(self, key: bytes, delta: int, ttl: float | None) -> int:
        ttl = self._ttl(b"0", ttl)
        if self.rule == "strong":
            return self.bucket.increment(key, delta, ttl=ttl)
        if (found := self.get(key)) is None:
            self.bucket.put(key, str(delta), ttl=ttl)
            return delta
        total = _counter(found.value) + delta
        self.bucket.put(key, str(total), expires_at=found.expires_at)
        return total

    def _ttl(self, value: bytes, ttl: float | None) -> float | None:
        has_no_prefix = self._cache is not None and not self._cache.prefix
        return _LASTING_SECONDS if ttl is None and has_no_prefix and is_counter(value) else ttl

    def _is_logout(self, found: Found) -> bool:
        return self._cache is None and found.value == LOGGED_OUT

    def _vacate(self, key: bytes, decode: Decode) -> bool:
        """Deletes the key's value if it is undecodable. Returns whether the key is then free."""
        while (found := self.bucket.get(key)) is not None:
            if self._is_logout(found) or self.decoder(found.value, decode) is not MISS:
                return False
            with suppress(ConflictError):
                self.bucket.delete(key, context=found.context)
                break
        return True

    def _skip(self, key: bytes, error: QuorateError) -> bool:
        """Skips a failed write or raises its error. Returns whether the old value stays, as one without a TTL may."""
        if not self.suppresses(error):
            raise error
        return self.bucket._calls.discard_entry(key)  # pyright: ignore[reportPrivateUsage]

    def _may_skip(self, error: QuorateError) -> bool:
        return self._cache is not None and not self._cache.strict_writes and _does_not_fit(error)


_clients: dict[tuple[str | None, str], Client] = {}
_storages: dict[tuple[str | None, str, CacheOptions | None, ConflictRule], Storage] = {}


def storage(url: str | None, default_bucket: str, rule: ConflictRule, cache: CacheOptions | None = None) -> Storage:
    """Returns the process's storage for a URL, or for the environment's cluster if there is none.

    Django creates a backend for every thread and asyncio task, and they must not each open connections. A bucket in
    `QUORATE_URL` is the application's own, so it is never used.
    """
    key = (url, default_bucket, cache, rule)
    if key not in _storages:
        if key[:2] not in _clients:
            _clients.setdefault(key[:2], connect(url, lazy=True) if url else from_env(lazy=True))
        client = _clients[key[:2]]
        name = client.name if url and client.name != "default" else default_bucket
        _storages.setdefault(key, Storage(client, name, cache, rule))
    return _storages[key]


def _does_not_fit(result: object) -> bool:
    return isinstance(result, QuorateError) and result.code in ("storage_full", "too_large")


def check_session_rule(rule: str) -> None:
    if rule not in ("strong", "siblings"):
        raise ValueError(f"sessions need the conflict rule strong or siblings, so that a logout wins; got {rule!r}")


def level_for(client: Client | AsyncClient, rule: ConflictRule) -> Literal["quorum", "each_quorum"] | None:
    """A user's next request must find the last write, whichever server handles it."""
    if rule == "strong":
        return None
    return "each_quorum" if client._calls.client_defaults_to_each_quorum() else "quorum"  # pyright: ignore[reportPrivateUsage]


def latest(values: list[bytes]) -> bytes:
    return LOGGED_OUT if LOGGED_OUT in values else values[-1]


def sibling_logout_expiry(session: Found | None) -> Expiry:
    """With siblings, a concurrent save stays in the key, and is hidden only as long as `LOGGED_OUT` lives."""
    if session is None:
        return {"ttl": _SIBLING_SECONDS}
    end = session.expires_at
    return {} if end is None else {"expires_at": end + timedelta(seconds=_SIBLING_SECONDS)}


def is_over(ttl: float | None) -> bool:
    return ttl is not None and ttl <= 0


def stored_key(key: str) -> bytes:
    """Fits any text into a key. Only hashed keys have the maximum length, so they cannot collide with plain ones."""
    data = key.encode(errors="surrogatepass")
    if 0 < len(data) < KEY_BYTES_MAX:
        return data
    digest = hashlib.sha256(data).hexdigest().encode()
    return data[: KEY_BYTES_MAX - len(digest)] + digest if data else digest.rjust(KEY_BYTES_MAX)


def stored_prefix(prefix: str) -> bytes:
    """What `stored_key` leaves of a prefix in every key."""
    return prefix.encode(errors="surrogatepass")[:_PREFIX_BYTES_MAX]


def encode(value: object, serialize: Callable[[Any], bytes]) -> bytes:
    """Integers become decimal text, which `increment` can change on the node."""
    if type(value) is int and value in _COUNTER_RANGE:
        return str(value).encode()
    return _SERIALIZED + serialize(value)


def decode(data: bytes, deserialize: Callable[[bytes], Any]) -> Any:
    return _counter(data) if is_counter(data) else deserialize(data[len(_SERIALIZED) :])


def is_counter(data: bytes) -> bool:
    return not data.startswith(_SERIALIZED)


def _counter(data: bytes) -> int:
    # `int` also accepts underscores, which nodes do not.
    if not _COUNTER.fullmatch(data):
        raise ValueError("the value is not an integer; nothing was changed")
    return int(data)


def session_fields(value: object) -> Fields:
    if not isinstance(value, dict):
        raise TypeError("a session must be a dict")
    return cast("Fields", value)
