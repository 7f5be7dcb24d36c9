"""Type aliases for arguments."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import TYPE_CHECKING, Final, Literal, TypeAlias, TypedDict, TypeVar
from uuid import UUID

T = TypeVar("T", default=bytes)

if TYPE_CHECKING:
    from quorate._native import Context, Session

    Data: TypeAlias = str | bytes | bytearray | memoryview
    Pair: TypeAlias = tuple[Data, Data] | tuple[Data, Data, Context | None]
    # Mappings are invariant in their keys: one with `str` keys is not one with `str | bytes` keys.
    Entries: TypeAlias = Mapping[str, Data] | Mapping[bytes, Data] | Iterable[Pair]
    EntriesOf: TypeAlias = Mapping[str, T] | Mapping[bytes, T] | Iterable[tuple[Data, T] | tuple[Data, T, Context | None]]
else:
    Data = str | bytes | bytearray | memoryview
    Pair = tuple[Data, Data] | tuple[Data, Data, None]
    Entries = Mapping | Iterable
    EntriesOf = Mapping[str, T] | Iterable[tuple[Data, T]]

__all__ = [
    "AsyncMerge", "BucketDefaults", "Compression", "ConflictRule", "Data", "Duration", "Entries", "EntriesOf", "FieldValue",
    "IndexFields", "Level", "Merge", "Resolver", "T", "WhenFull", "DELETE", "UNCHANGED", "UpdateAction",
]

Duration: TypeAlias = float | timedelta
"""A number of seconds, or a `timedelta`."""

ConflictRule: TypeAlias = Literal["siblings"] | Literal["last-writer-wins"] | Literal["strong"]
"""What a bucket does with concurrent writes."""

WhenFull: TypeAlias = Literal["reject"] | Literal["evict"]
"""What a bucket does at its quota."""

Compression: TypeAlias = Literal["none"] | Literal["zstd"]
"""How nodes compress a bucket's records on disk."""

FieldValue: TypeAlias = str | int | float | Decimal | bool | date | time | timedelta | UUID | Enum | None
"""What an index query compares a field with: a JSON scalar, or a value that the bucket's model stores as one."""

IndexFields: TypeAlias = Mapping[str, Sequence[str]]
"""The fields of each index, by its name. Dots name nested fields."""

Level: TypeAlias = Literal["one"] | Literal["available"] | Literal["quorum"] | Literal["atomic"] | Literal["each_quorum"] | Literal["all"]
"""The consistency level of a call, which determines how many replicas must respond."""


class UpdateAction(Enum):
    """What the function of an `update` can return instead of a value."""

    DELETE = "delete"
    UNCHANGED = "unchanged"


DELETE: Final = UpdateAction.DELETE
"""Makes an `update` delete the values that its function received."""

UNCHANGED: Final = UpdateAction.UNCHANGED
"""Makes an `update` write nothing, so the key also keeps its expiry time and its siblings."""

Merge: TypeAlias = Callable[[list[bytes]], Data | UpdateAction]
"""Merges concurrent values into one. The list is ordered oldest first and may be empty."""

AsyncMerge: TypeAlias = Callable[[list[bytes]], Data | UpdateAction | Awaitable[Data | UpdateAction]]
"""Like `Merge`, but may also be a coroutine function."""

Resolver: TypeAlias = Callable[[list[bytes]], Data]
"""Merges concurrent values into one. The list is ordered oldest first and has at least two values."""


class ReadOptions(TypedDict, total=False):
    """The options of every read, for overloads."""

    level: Level | None
    r: int | None
    n: int | None
    timeout: Duration | None


class WriteOptions(TypedDict, total=False):
    """The options of every write, for overloads."""

    level: Level | None
    w: int | None
    n: int | None
    timeout: Duration | None


class BucketDefaults(TypedDict, total=False):
    """The options that `ensure_bucket` passes on to `bucket`."""

    r: int | None
    w: int | None
    timeout: Duration | None
    ttl: Duration | None
    traceparent: str | None
    session: Session | None
    max_staleness: Duration | None
