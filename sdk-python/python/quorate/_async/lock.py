"""Locks on the keys of strong buckets."""

from __future__ import annotations

from types import TracebackType
from typing import Self

from quorate import _native
from quorate._async.handle import AsyncHandle
from quorate._types import (
    Data,
)
from quorate.errors import InvalidRequestError, QuorateError


class AsyncLock(AsyncHandle):
    """A lock acquired with `AsyncBucket.lock`. It is released at the end of the `with` block.

    The lock also expires after its TTL, and a process can be paused until long after that. Send `token` with every
    write that the lock protects, and have the receiver reject tokens lower than the highest it has seen.

    Calls on a lock are serialized, and a call that has started runs to completion even if its caller is interrupted.
    """

    __slots__ = ("_handle", "_key", "_token")

    def __init__(self, calls: _native.AsyncBucket, handle: _native.LockHandle, key: Data, token: int) -> None:
        super().__init__(calls)
        self._handle = handle
        self._key = key
        self._token = token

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

    async def wait_lost(self) -> bool:
        """Waits until the lock is no longer held. Returns `True` if it was lost and `False` if it was released."""
        return await self._ended(self._calls.wait_lost(self._handle))

    async def renew(self) -> None:
        """Resets the lock's TTL, retrying until the lock expires.

        Fails with `ConflictError` if the lock was released or deleted, or if it expired and another holder acquired it.
        """
        await self._ended(self._calls.renew(self._handle))

    async def release(self) -> None:
        """Releases the lock. Releasing it again has no effect.

        Fails with `ConflictError` if the lock was deleted, or if it expired and another holder acquired it.
        """
        await self._ended(self._calls.release(self._handle))

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._key!r}, token={self._token})"

    async def __aenter__(self) -> Self:
        if self._handle.is_released():
            raise InvalidRequestError("the lock was released; call `lock` to acquire it again", "invalid_request")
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
