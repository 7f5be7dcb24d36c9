"""Turns the texts in which the native module returns a counter, set or map into Python values."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, cast

from quorate import _json, _native
from quorate._native import Found, Scanned
from quorate._types import T
from quorate.values import Change, FeedEvent

__all__ = ["change", "content", "feed_event", "fields", "members"]


@dataclass(frozen=True)
class _PutEvent(FeedEvent[T]):
    kind: Literal["put"]
    found: Found[T] = field(init=False)

    @property
    def value(self) -> T:
        return self.found.value


@dataclass(frozen=True)
class _OtherEvent(FeedEvent[T]):
    kind: Literal["delete", "reset", "synced", "caught_up"]
    found: None = None

    @property
    def value(self) -> None:
        return None


# Type checkers narrow only unions. At run time, every event is a plain `FeedEvent`.
type TaggedFeedEvent[T = bytes] = _PutEvent[T] | _OtherEvent[T]


def members(texts: Sequence[bytes]) -> frozenset[str]:
    """The members of a set."""
    return frozenset(map(bytes.decode, texts))


def fields(texts: Sequence[bytes]) -> dict[str, Any]:
    """The fields of a map, from names and JSON values in turn."""
    values = _json.loads_exactly(b"[%b]" % b",".join(texts[1::2]))
    return dict(zip(map(bytes.decode, texts[::2]), values, strict=True))


def change(item: Scanned[T], has_codec: bool) -> Change[T]:
    """The change or marker that an item of a watch's page stands for."""
    assert item.found is not None
    (written,) = item.found.siblings
    if not item.bucket:
        return Change("", b"", None, 0, marker="reset" if written.value == b"reset" else "synced")
    decoded = item.content
    value = item.value if item.siblings and (decoded is None or not has_codec) else None
    return Change(item.bucket, item.key, value, written.clock, written.expires, group=item.group, content=decoded)


def feed_event(item: Scanned[T]) -> TaggedFeedEvent[T]:
    """The event that an item of a feed's page stands for."""
    key, found = item.key, item.found
    kind: Any = item.bucket if not key else "delete" if found is None else "put"
    return cast("TaggedFeedEvent[T]", FeedEvent(kind, key, item.group, found))


def content(values: Sequence[bytes]) -> int | frozenset[str] | dict[str, Any] | None:
    """The counter, set or map that the values of a key hold, if any."""
    view = _native.view(values)
    if view is None:
        return None
    kind, texts = view
    return int(texts[0]) if kind == "counter" else members(texts) if kind == "set" else fields(texts)
