"""Transactions: changes of several strong keys that take effect together or not at all."""

from __future__ import annotations

from typing import Any, Literal, Self, overload

from quorate import _native
from quorate._async.handle import AsyncHandle
from quorate._async.keyspace import AsyncKeyspace
from quorate._native import Context
from quorate._types import Data, Duration
from quorate.errors import ConditionError


class AsyncTransaction(AsyncHandle):
    """Checks, puts, deletes and increments of up to 100 distinct keys. Created by `AsyncClient.transaction`.

    An action names a strong bucket of the same client, or a group of one, whose codec and TTL apply. Each method adds
    an action and returns the same transaction. Nothing is sent before `commit`.
    """

    __slots__ = ("_actions", "_idempotency_key", "_keys")

    def __init__(self, calls: _native.AsyncBucket, idempotency_key: Data | None) -> None:
        super().__init__(calls)
        self._idempotency_key = idempotency_key
        self._actions: list[_native.Action] = []
        self._keys: list[tuple[_native.AsyncBucket, Data]] = []

    @overload
    def put(
        self,
        bucket: AsyncKeyspace[bytes],
        key: Data,
        value: Data,
        *,
        if_absent: bool = False,
        context: Context | None = None,
        ttl: Duration | None = None,
    ) -> Self: ...
    @overload
    def put[V](
        self,
        bucket: AsyncKeyspace[V],
        key: Data,
        value: V,
        *,
        if_absent: bool = False,
        context: Context | None = None,
        ttl: Duration | None = None,
    ) -> Self: ...
    def put(
        self,
        bucket: AsyncKeyspace[Any],
        key: Data,
        value: object,
        *,
        if_absent: bool = False,
        context: Context | None = None,
        ttl: Duration | None = None,
    ) -> Self:
        """Writes a value, which is encoded at once.

        `if_absent` requires that the key has no value. The `context` of a read requires that the key is as that read
        found it.
        """
        return self._add("put", bucket, key, value, context=context, if_absent=if_absent, ttl=ttl)

    def delete(self, bucket: AsyncKeyspace[Any], key: Data, *, context: Context | None = None) -> Self:
        """Deletes a key. The `context` of a read requires that the key is as that read found it."""
        return self._add("delete", bucket, key, context=context)

    def increment(
        self,
        bucket: AsyncKeyspace[Any],
        key: Data,
        by: int = 1,
        *,
        minimum: int | None = None,
        maximum: int | None = None,
        ttl: Duration | None = None,
    ) -> Self:
        """Adds to a number, and requires that the sum is within the bounds. A TTL applies only if it creates the key.

        Transactions that increment the same key don't wait for each other.
        """
        return self._add("increment", bucket, key, by, minimum=minimum, maximum=maximum, ttl=ttl)

    def check(
        self, bucket: AsyncKeyspace[Any], key: Data, *, context: Context | None = None, absent: bool = False
    ) -> Self:
        """Changes nothing, but requires that the key is as the read with this `context` found it, or is `absent`."""
        return self._add("check", bucket, key, context=context, if_absent=absent)

    async def commit(
        self, *, timeout: Duration | None = None, level: Literal["quorum", "each_quorum"] | None = None
    ) -> None:
        """Applies all actions at one instant at which all conditions hold, or raises `ConditionError` if one is false.

        After an error that is `maybe_applied`, the transaction takes effect wholly or not at all. Other errors have no
        effect. Calling this again repeats the transaction, which is harmless only with an idempotency key.

        With `level="each_quorum"` it waits for every region, so that it stays whole if the primary one is lost.
        It is not ordered among the client's concurrent calls on its keys.
        """
        try:
            await self._ended(self._calls.commit(self._actions, self._idempotency_key, level, timeout))
        except ConditionError as error:
            bucket, error.key = self._keys[error.index]
            error.bucket, error.group = bucket.name, bucket.group_name or None
            raise

    def _add(
        self,
        verb: str,
        bucket: AsyncKeyspace[Any],
        key: Data,
        operand: object = None,
        *,
        context: Context | None = None,
        if_absent: bool = False,
        minimum: int | None = None,
        maximum: int | None = None,
        ttl: Duration | None = None,
    ) -> Self:
        if not isinstance(bucket, AsyncKeyspace):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise TypeError(f"bucket: expected a bucket or group of this client, not {type(bucket).__name__}")
        self._actions.append(bucket._calls.action(verb, key, operand, context, if_absent, minimum, maximum, ttl))
        self._keys.append((bucket._calls, key))
        return self

    def __repr__(self) -> str:
        return f"<{type(self).__name__} with {len(self._actions)} actions>"
