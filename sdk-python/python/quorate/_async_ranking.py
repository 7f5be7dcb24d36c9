"""Rankings for asyncio. `tools/sync_twin.py` generates `_sync_ranking.py` from this file."""

from __future__ import annotations

from asyncio import CancelledError, Future
from collections.abc import Sequence

from quorate import _contents, _native
from quorate._native import Stored
from quorate._types import Duration, Level
from quorate.values import RankingPage

# isort: split
from quorate._async_datatypes import AsyncCounter


class AsyncRanking:
    """Members ordered by their scores, created by `AsyncBucket.ranking`.

    A ranking is the group of the same name, with one counter per member. Members are non-empty strings. `top`, `rank`
    and `count` raise `InvalidRequestError` if the group has any other item, and `TooLargeError` if it exceeds a node's
    memory for rankings.
    """

    __slots__ = ("__weakref__", "_calls")

    def __init__(self, calls: _native.AsyncBucket) -> None:
        self._calls = calls

    async def add(
        self,
        member: str,
        by: int = 1,
        *,
        ttl: Duration | None = None,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> Stored:
        """Adds `by`, which may be negative, to a member's score. A new member starts at 0."""
        return await self._counter(member).add(by, ttl=ttl, level=level, timeout=timeout)

    async def remove(self, member: str, *, level: Level | None = None, timeout: Duration | None = None) -> Stored:
        """Removes a member. Concurrent additions survive."""
        return await self._counter(member).delete(level=level, timeout=timeout)

    async def score(self, member: str, *, level: Level | None = None, timeout: Duration | None = None) -> int | None:
        """Reads a member's score, or `None` if it is not a member."""
        texts = await self._ended(self._calls.ranking_score(member, level, timeout))
        return _number(texts)

    async def top(
        self,
        limit: int,
        *,
        after: str | None = None,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> RankingPage:
        """Reads up to `limit` members (1 to 1,000) with their scores, the highest first. Ties are in byte order.

        For the next page, repeat the call with the page's `next` as `after`.
        """
        token, *texts = await self._ended(self._calls.ranking_top(limit, after, level, timeout))
        return RankingPage(_contents.fields(texts).items(), token.decode() or None)

    async def rank(self, member: str, *, level: Level | None = None, timeout: Duration | None = None) -> int | None:
        """Reads a member's position in the order of `top`, counted from 1, or `None` if it is not a member."""
        texts = await self._ended(self._calls.ranking_rank(member, level, timeout))
        return _number(texts)

    async def count(self, *, level: Level | None = None, timeout: Duration | None = None) -> int:
        """Reads the number of members, without listing them."""
        (count,) = await self._ended(self._calls.ranking_count(level, timeout))
        return int(count)

    async def clear(self, *, level: Level | None = None, timeout: Duration | None = None) -> int:
        """Removes all members, and returns their number. See `AsyncGroup.clear`."""
        (deleted,) = await self._ended(self._calls.ranking_clear(level, timeout))
        return int(deleted)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._calls.name!r}, {self._calls.group_name!r})"

    def _counter(self, member: object) -> AsyncCounter:
        if not isinstance(member, str):
            raise TypeError(f"member: expected str, not {type(member).__name__}")
        return AsyncCounter(self._calls, member)

    async def _ended(self, call: Future[list[bytes]]) -> list[bytes]:
        try:
            return await call
        except (CancelledError, GeneratorExit):
            self._calls.withdraw(call)
            raise


def _number(texts: Sequence[bytes]) -> int | None:
    return int(texts[0]) if texts else None
