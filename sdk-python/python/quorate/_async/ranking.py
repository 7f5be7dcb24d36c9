"""Rankings: members ordered by their scores."""

from __future__ import annotations

from collections.abc import Sequence

from quorate import _contents
from quorate._async.datatypes import AsyncCounter
from quorate._async.handle import AsyncHandle
from quorate._native import Stored
from quorate._types import Data, Duration, Level
from quorate.values import RankingPage


class AsyncRanking(AsyncHandle):
    """Members ordered by their scores, created by `AsyncBucket.ranking`.

    A ranking is the group of the same name, with one item per member. Members are non-empty strings. Change its scores
    with only one of `add`, `set` and `set_best`. `top`, `around`, `rank` and `count` raise `InvalidRequestError` if the
    group has any other item, and `TooLargeError` if it exceeds a node's memory for rankings.
    """

    __slots__ = ()

    async def add(
        self,
        member: str,
        by: int = 1,
        *,
        ttl: Duration | None = None,
        idempotency_key: Data | None = None,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> Stored:
        """Adds `by`, which may be negative, to a member's score. A new member starts at 0."""
        counter = AsyncCounter(self._calls, _member(member))
        return await counter.add(by, ttl=ttl, idempotency_key=idempotency_key, level=level, timeout=timeout)

    async def set(
        self,
        member: str,
        score: int,
        *,
        ttl: Duration | None = None,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> Stored:
        """Sets a member's score. Of concurrent calls, the last one wins."""
        return await self._ended(self._calls.ranking_set(member, score, ttl, level, timeout))

    async def set_best(
        self,
        member: str,
        score: int,
        *,
        ttl: Duration | None = None,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Sets a member's score unless it has a higher one, even from a concurrent call. Returns its best score."""
        (best,) = await self._ended(self._calls.ranking_set_best(member, score, ttl, level, timeout))
        return int(best)

    async def remove(self, member: str, *, level: Level | None = None, timeout: Duration | None = None) -> Stored:
        """Removes a member. Concurrent changes survive."""
        return await self._ended(self._calls.ranking_remove(_member(member), level, timeout))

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

    async def around(
        self,
        member: str,
        count: int = 5,
        *,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> RankingPage:
        """Reads a member together with up to `count` members (1 to 1,000) on each side of it, in the order of `top`.

        The page's `first_rank` is the rank of its first entry. The page is empty if `member` is not a member.
        """
        rank, token, *texts = await self._ended(self._calls.ranking_around(member, count, level, timeout))
        page = RankingPage(_contents.fields(texts).items(), token.decode() or None)
        page.first_rank = int(rank) or None
        return page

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


def _member(member: object) -> str:
    if not isinstance(member, str):
        raise TypeError(f"member: expected str, not {type(member).__name__}")
    return member


def _number(texts: Sequence[bytes]) -> int | None:
    return int(texts[0]) if texts else None
