"""Counters, sets and maps."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, ClassVar

from quorate import _contents, _json, _native
from quorate._async.handle import AsyncHandle
from quorate._native import Stored
from quorate._types import Data, Duration, Level


class _AsyncDatatype(AsyncHandle):
    """What counters, sets and maps have in common."""

    __slots__ = ("_key",)

    _KIND: ClassVar[str]

    def __init__(self, calls: _native.AsyncBucket, key: Data) -> None:
        super().__init__(calls)
        self._key = key

    @property
    def key(self) -> Data:
        """The key that holds the value."""
        return self._key

    async def delete(
        self,
        *,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> Stored:
        """Deletes the value. Concurrent changes survive."""
        return await self._edit([("clear", "", None)], None, level, timeout)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._key!r})"

    async def _edit(
        self,
        edits: Sequence[tuple[str, Data, object]],
        ttl: Duration | None,
        level: Level | None,
        timeout: Duration | None,
        idempotency_key: Data | None = None,
    ) -> Stored:
        return await self._ended(self._calls.edit(self._key, self._KIND, edits, ttl, idempotency_key, level, timeout))

    async def _view(self, level: Level | None, timeout: Duration | None) -> list[bytes]:
        return await self._ended(self._calls.view(self._key, self._KIND, level, timeout))


class AsyncCounter(_AsyncDatatype):
    """A 64-bit counter that merges by itself, created by `AsyncBucket.counter`.

    It cannot enforce a limit; `increment` in a strong bucket can.
    """

    __slots__ = ()

    _KIND = "counter"

    async def add(
        self,
        by: int = 1,
        *,
        ttl: Duration | None = None,
        idempotency_key: Data | None = None,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> Stored:
        """Adds `by`, which may be negative. The client's retries do not count twice.

        Nor does a call that is repeated with the same `idempotency_key`, from any client. The counter remembers that
        key for at least 30 seconds, and until 256 later ones. A different change with it raises `InvalidRequestError`.
        """
        edits = [("increment", "", by)]
        return await self._edit(edits, ttl, level, timeout, idempotency_key)

    async def get(
        self,
        *,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Reads the total. An absent key counts as 0."""
        (total,) = await self._view(level, timeout)
        return int(total)


class AsyncSet(_AsyncDatatype):
    """A set of strings that merges by itself, created by `AsyncBucket.set`.

    An addition wins over a concurrent removal. Members may also be given as UTF-8 bytes.
    """

    __slots__ = ()

    _KIND = "set"

    async def add(
        self,
        *members: Data,
        ttl: Duration | None = None,
        idempotency_key: Data | None = None,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> Stored:
        """Adds members. To add those of a collection, write `add(*members)`."""
        edits = [("add", member, None) for member in members]
        return await self._edit(edits, ttl, level, timeout, idempotency_key)

    async def remove(
        self,
        *members: Data,
        ttl: Duration | None = None,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> Stored:
        """Removes members, as far as a read at the same consistency level finds them."""
        edits = [("remove", member, None) for member in members]
        return await self._edit(edits, ttl, level, timeout)

    async def get(
        self,
        *,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> frozenset[str]:
        """Reads the members. An absent key has none."""
        return _contents.members(await self._view(level, timeout))


class AsyncMap(_AsyncDatatype):
    """A map from strings to JSON values and counters that merges by itself, created by `AsyncBucket.map`.

    Of concurrent puts of one field, the last one wins. The bucket's codec does not apply.
    """

    __slots__ = ()

    _KIND = "map"

    async def put(
        self,
        field: Data,
        value: object,
        *,
        ttl: Duration | None = None,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> Stored:
        """Sets a field to a value, which is stored as JSON."""
        edits = [("put", field, _json.dumps_exactly(value))]
        return await self._edit(edits, ttl, level, timeout)

    async def increment(
        self,
        field: Data,
        by: int = 1,
        *,
        ttl: Duration | None = None,
        idempotency_key: Data | None = None,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> Stored:
        """Adds `by` to a field that is absent or an integer."""
        edits = [("increment", field, by)]
        return await self._edit(edits, ttl, level, timeout, idempotency_key)

    async def remove(
        self,
        *fields: Data,
        ttl: Duration | None = None,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> Stored:
        """Removes fields, as far as a read at the same consistency level finds them."""
        edits = [("remove", field, None) for field in fields]
        return await self._edit(edits, ttl, level, timeout)

    async def edit(
        self,
        *,
        put: Mapping[str, object] | None = None,
        increment: Mapping[str, int] | None = None,
        remove: str | bytes | Iterable[Data] | None = None,
        ttl: Duration | None = None,
        idempotency_key: Data | None = None,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> Stored:
        """Changes several fields atomically: removals first, then puts, then increments. A string is one field."""
        fields = [remove] if isinstance(remove, str | bytes) else remove or ()
        edits: list[tuple[str, Data, object]] = [("remove", field, None) for field in fields]
        edits += [("put", field, _json.dumps_exactly(value)) for field, value in dict(put or {}).items()]
        edits += [("increment", field, by) for field, by in dict(increment or {}).items()]
        return await self._edit(edits, ttl, level, timeout, idempotency_key)

    async def get(
        self,
        *,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> dict[str, Any]:
        """Reads all fields. An absent key has none. A number that a `float` would round is a `Decimal`."""
        return _contents.fields(await self._view(level, timeout))

    async def top(
        self,
        count: int,
        *,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> list[tuple[str, int]]:
        """Reads the `count` highest integer fields, the highest first. Ties are in the order of their names."""
        texts = await self._ended(self._calls.top(self._key, count, level, timeout))
        return list(_contents.fields(texts).items())
