"""The base of all objects that make calls."""

from __future__ import annotations

from asyncio import CancelledError, Future
from typing import TypeVar

from quorate import _native

_R = TypeVar("_R")


class AsyncHandle:
    """Holds the native bucket that makes its calls."""

    __slots__ = ("__weakref__", "_calls")

    def __init__(self, calls: _native.AsyncBucket) -> None:
        self._calls = calls

    async def _ended(self, call: Future[_R]) -> _R:
        """Awaits a call. If the task is cancelled, so is the operation."""
        try:
            return await call
        except CancelledError, GeneratorExit:
            self._calls.withdraw(call)
            raise
