"""What the framework adapters share: a strong bucket that is created on first use, and the format of keys and values.

It imports no framework.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from quorate import Bucket, Client, ConflictError, Context, connect, from_env

KEY_BYTES_MAX = 1024
"""The longest key that nodes accept."""

LOGGED_OUT = b""
"""Replaces a removed session where a framework does not tell the store whether it is creating or updating one."""

LOGGED_OUT_SECONDS = 24 * 3600
"""How long `LOGGED_OUT` stays. It must outlast every request that loaded the session before the logout."""

_SERIALIZED = b"!"
_COUNTER_RANGE = range(-(2**63), 2**63)


class LoggedOut(Exception):
    """Aborts the update of a session that was removed."""


class Storage:
    """A strong bucket. Nothing is sent until its first use."""

    def __init__(self, client: Client, name: str) -> None:
        self._client, self._name = client, name
        self._exists = False

    @property
    def bucket(self) -> Bucket:
        # Threads may race here, which is harmless. A lock could be inherited in its locked state by a forked child.
        if not self._exists:
            self._client.ensure_bucket(self._name, conflict_rule="strong")
            self._exists = True
        return self._client.bucket(self._name)

    def add(self, key: bytes, value: bytes, ttl: float | None) -> bool:
        """Writes a value unless the key has one. With a `ttl` that is not positive, it only checks."""
        if is_over(ttl):
            return not self.bucket.exists(key)
        try:
            self.bucket.put(key, value, context=Context.ABSENT, ttl=ttl)
        except ConflictError:
            return False
        return True

    def set(self, key: bytes, value: bytes, ttl: float | None) -> None:
        """Writes a value, or deletes the key if `ttl` is not positive."""
        if is_over(ttl):
            self.bucket.delete(key)
        else:
            self.bucket.put(key, value, ttl=ttl)

    def set_many(self, entries: list[tuple[bytes, bytes]], ttl: float | None) -> list[bool]:
        """Like `set`, in one batch. Returns whether each write succeeded."""
        if is_over(ttl):
            results = self.bucket.delete_many(key for key, _ in entries)
        else:
            results = self.bucket.put_many(entries, ttl=ttl)
        return [not isinstance(result, Exception) for result in results]

    def replace(self, key: bytes, value: bytes | None, ttl: float | None) -> bool:
        """Like `set`, but only if the key has a value, and returns whether it had. `None` keeps the value."""
        bucket = self.bucket
        while (found := bucket.get(key)) is not None:
            with suppress(ConflictError):
                if is_over(ttl):
                    bucket.delete(key, context=found.context)
                else:
                    bucket.put(key, found.value if value is None else value, context=found.context, ttl=ttl)
                return True
        return False

    def delete(self, key: bytes) -> bool:
        """Deletes a key and returns whether it had a value."""
        return self.replace(key, None, 0)

    def clear(self) -> None:
        self._client.empty_bucket(self.bucket.name)


_storages: dict[tuple[str | None, str], Storage] = {}


def storage(url: str | None, default_bucket: str) -> Storage:
    """Returns the process's storage for a URL, or for the environment's cluster if there is none.

    Django creates a backend for every thread and asyncio task, and they must not each open connections. A bucket in
    `QUORATE_URL` is the application's own, so it is never used.
    """
    key = (url, default_bucket)
    if key not in _storages:
        client = connect(url, lazy=True) if url else from_env(lazy=True)
        name = client.name if url and client.name != "default" else default_bucket
        _storages.setdefault(key, Storage(client, name))
    return _storages[key]


def is_over(ttl: float | None) -> bool:
    return ttl is not None and ttl <= 0


def stored_key(key: str) -> bytes:
    """Fits any text into a key. Only hashed keys have the maximum length, so they cannot collide with plain ones."""
    data = key.encode(errors="surrogatepass")
    if 0 < len(data) < KEY_BYTES_MAX:
        return data
    digest = hashlib.sha256(data).hexdigest().encode()
    return data[: KEY_BYTES_MAX - len(digest)] + digest if data else digest.rjust(KEY_BYTES_MAX)


def encode(value: object, serialize: Callable[[Any], bytes]) -> bytes:
    """Integers become decimal text, which `increment` can change on the node."""
    if type(value) is int and value in _COUNTER_RANGE:
        return str(value).encode()
    return _SERIALIZED + serialize(value)


def decode(data: bytes, deserialize: Callable[[bytes], Any]) -> Any:
    return int(data) if is_counter(data) else deserialize(data[len(_SERIALIZED) :])


def is_counter(data: bytes) -> bool:
    return not data.startswith(_SERIALIZED)


def unless_logged_out(data: bytes) -> Callable[[list[bytes]], bytes]:
    """Returns a merge function for `update` that writes `data`, or raises `LoggedOut`."""

    def merge(values: list[bytes]) -> bytes:
        if LOGGED_OUT in values:
            raise LoggedOut
        return data

    return merge
