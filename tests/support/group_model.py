"""A model of one group and one ranking, to compare with real nodes."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any

from cluster import Node
from region_clusters import wait_for

import quorate

GROUP, RANKING = "views", "sold"
PAGE_ITEMS = 40

# Enough for an index.
NUMBERS = range(300)


class Model:
    """Each number names an item of the group and a member of the ranking. Writes use the client's level."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}
        self.scores: dict[str, int] = {}

    def add(self, db: quorate.Client, numbers: Iterable[int], factor: int = 1, ttl: int | None = None) -> None:
        bucket = db.bucket("default", ttl=ttl)
        for number in numbers:
            # Many members tie.
            key, name, amount = sort_key(number), member(number), factor * (1 + number % 17)
            bucket.group(GROUP).put(key, b"%d" % amount)
            self.values[key] = b"%d" % amount
            bucket.group(RANKING).counter(name).add(amount)
            self.scores[name] = self.scores.get(name, 0) + amount

    def remove(self, db: quorate.Client, numbers: Iterable[int]) -> None:
        for number in numbers:
            db.group(GROUP).delete(sort_key(number))
            db.ranking(RANKING).remove(member(number))
            self.forget([number])

    def touch(self, db: quorate.Client, numbers: Iterable[int], ttl: int) -> None:
        for number in numbers:
            assert db.group(GROUP).touch(sort_key(number), ttl)
            assert db.group(RANKING).touch(member(number), ttl)

    def wait_for_expiry(self, db: quorate.Client, numbers: range) -> None:
        wait_for(lambda: not any(db.group(GROUP).get_many(map(sort_key, numbers))))
        wait_for(lambda: not any(db.group(RANKING).get_many(map(member, numbers))))
        self.forget(numbers)

    def forget(self, numbers: Iterable[int]) -> None:
        for number in numbers:
            self.values.pop(sort_key(number), None)
            self.scores.pop(member(number), None)

    def wait_for_indexes(self, db: quorate.Client, nodes: Iterable[Node]) -> None:
        """The first lists request the indexes, and load the ranking."""
        self.check(db)
        for node in nodes:
            for key in (min(self.values, key=len), min(self.scores).encode()):
                wait_for(partial(has_built_index, node.data, key))

    def check(self, db: quorate.Client) -> None:
        """Needs a client at `all`. Gets would conceal one owner's wrong index, so they must end once owners agree."""
        ranking = db.ranking(RANKING)
        ranked = sorted(self.scores.items(), key=lambda entry: (-entry[1], entry[0]))

        def count_gets() -> int:
            before = db.stats().operations_sent
            self.check_lists(db)
            _check_pages(partial(ranking.top, PAGE_ITEMS), list, ranked)
            return db.stats().operations_sent - before

        wait_for(count_gets, lambda gets: gets == 0)
        assert ranking.count() == len(ranked), (ranking.count(), len(ranked))
        for rank, (name, score) in list(enumerate(ranked, 1))[::13]:
            found = ranking.rank(name), ranking.score(name)
            assert found == (rank, score), f"{name}: {found} instead of {rank, score}"

    def check_lists(self, db: quorate.Client) -> None:
        for reverse in (False, True):
            _check_pages(
                partial(db.group(GROUP).list, limit=PAGE_ITEMS, values=True, reverse=reverse),
                lambda page: [(item.key, item.found.value) for item in page.items],
                sorted(self.values.items(), reverse=reverse),
            )
        _check_pages(
            partial(db.group(RANKING).list, limit=PAGE_ITEMS, values=True),
            lambda page: [(item.key.decode(), item.content) for item in page.items],
            sorted(self.scores.items()),
        )
        assert db.group(GROUP).count() == len(self.values)


def are_stored(results: Iterable[object]) -> bool:
    """Whether every write of a batch has succeeded."""
    return all(isinstance(result, quorate.Stored) for result in results)


def sort_key(number: int) -> bytes:
    """Every tenth is so long that an index cuts off its number."""
    return b"item" + b"-" * (1 if number % 10 else 500) + b"%04d" % number


def member(number: int) -> str:
    return f"member-{number:04}"


def has_built_index(data: Path, key: bytes) -> bool:
    """Whether a node has ever completed an index with this sort key.

    No metric says so. This searches its files for the marker and the entry of `server/store/src/index/entries.rs`.
    """
    stored = b"".join(file.read_bytes() for file in (data / "data").rglob("*") if file.is_file())
    scopes = set(re.findall(rb"(?s)\x80(\x81.{4})[\x01\x03]\0{8}", stored))
    return any(re.search(rb"(?s)%b.{8}%b" % (re.escape(scope), re.escape(key)), stored) for scope in scopes)


def _check_pages(read: Callable[..., Any], entries: Callable[[Any], list[Any]], expected: list[Any]) -> None:
    """Every page but the last must be full."""
    after = None
    while True:
        page = read(after=after)
        assert entries(page) == expected[:PAGE_ITEMS], f"{entries(page)} instead of {expected[:PAGE_ITEMS]}"
        after, expected = page.next, expected[PAGE_ITEMS:]
        if after is None:
            break
    assert not expected, f"the pages ended before {expected}"
