"""Immutable, comparable value types returned by calls."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Generic, Literal

from quorate._types import Compression, ConflictRule, Level, T, WhenFull

if TYPE_CHECKING:
    from quorate._native import Found, Scanned

__all__ = ["BucketInfo", "Change", "Explanation", "FeedEvent", "IndexInfo", "Node", "NodeStats", "Page", "RankingPage", "Receipt", "Ring", "Sibling", "Stats"]

_CLOCK_COUNTER_BITS = 16
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(frozen=True, slots=True)
class Receipt:
    """Lists the nodes that contributed to a response and, for a write, how many made it durable."""

    answered: tuple[str, ...]
    """The names of the nodes whose responses were counted."""
    epoch: int
    """The epoch of the layout under which the responses were counted."""
    need: int
    """The number of responses required."""
    durable: int
    """For a write, the number of nodes that had it on disk when it was acknowledged."""
    stand_ins: int
    """The number of nodes in `answered` that were fallbacks for unreachable owners."""
    repaired: bool
    """For a read, whether it triggered read repair."""
    replicas: int
    """The number of owners of the key."""
    region: str | None = None
    """The region that served the client when the response arrived, or `None` if the cluster has no regions."""


@dataclass(frozen=True, slots=True)
class Sibling:
    """One of the concurrent versions of a key."""

    value: bytes
    """The value. Empty if values were not requested."""
    value_bytes: int
    """The length of the value in bytes, even if values were not requested."""
    clock: int
    """The write's hybrid logical clock timestamp: Unix milliseconds in the upper 48 bits, a counter in the lower 16."""
    hash: str
    """The XXH3-128 hash of the value, as 32 hexadecimal digits."""
    expires: int = 0
    """The clock timestamp at which the value expires, or 0 if it has no TTL."""

    @property
    def written_at(self) -> datetime:
        """The time of the write, according to its coordinator's clock."""
        return _EPOCH + timedelta(milliseconds=self.clock >> _CLOCK_COUNTER_BITS)

    @property
    def expires_at(self) -> datetime | None:
        """The expiry time according to the nodes' clocks, or `None` if the value has no TTL."""
        return _EPOCH + timedelta(milliseconds=self.expires >> _CLOCK_COUNTER_BITS) if self.expires else None


@dataclass(frozen=True, slots=True)
class Change(Generic[T]):
    """A write reported by a watch, or a marker."""

    bucket: str
    key: bytes
    value: T | None
    """The value that was written, or `None` for a delete."""
    clock: int
    """The write's hybrid logical clock timestamp: Unix milliseconds in the upper 48 bits, a counter in the lower 16."""
    expires: int = 0
    """The clock timestamp at which the value expires, or 0 if it has no TTL. Expiry does not produce a change event."""
    marker: Literal["reset", "synced"] | None = None
    """Set only by a watch with `resync`, on items that are not writes.

    `reset` is followed by the current values of all watched keys and then by `synced`. Any key that did not appear in
    between no longer exists.
    """
    group: bytes | None = None
    """The group, if the key is the sort key of an item."""
    content: int | frozenset[str] | dict[str, Any] | None = field(default=None, hash=False)
    """What a counter, set or map contains after the write, or `None` for any other value. It may lack concurrent changes.

    For such a key, `value` is the stored state, or `None` if the bucket has a codec.
    """

    @property
    def expires_at(self) -> datetime | None:
        """The expiry time according to the nodes' clocks, or `None` if the value has no TTL."""
        return _EPOCH + timedelta(milliseconds=self.expires >> _CLOCK_COUNTER_BITS) if self.expires else None


@dataclass(frozen=True, slots=True)
class FeedEvent(Generic[T]):
    """An event of a change feed."""

    kind: Literal["put", "delete", "reset", "synced", "caught_up"]
    """
    * `put`: the key has the value in `found`.
    * `delete`: the key was deleted or has expired.
    * `reset`: discard your copy of the bucket or segment. All existing values follow, and then `synced`.
    * `caught_up`: nothing more is pending. An idle feed repeats it every ten seconds.
    """
    key: bytes = b""
    """The key of a `put` or `delete`. For an item of a group, its sort key."""
    group: bytes | None = None
    """The group, if the key is an item of one."""
    found: Found[T] | None = None
    """For a `put`, what `get` returns."""

    @property
    def value(self) -> T | None:
        """The same as `found.value`, or `None` unless the event is a `put`."""
        return None if self.found is None else self.found.value

    @property
    def content(self) -> int | frozenset[str] | dict[str, Any] | None:
        """What the key contains, if it is a counter, set or map."""
        return None if self.found is None else self.found.content


@dataclass(frozen=True, slots=True)
class Page(Generic[T]):
    """Consecutive items of a group, or matches of an index query."""

    items: Sequence[Scanned[T]]
    """The items. Only `next` says whether a page is the last, and the last one may be empty."""
    next: str | None
    """The token to pass as `after` for the next page, or `None` on the last page."""


class RankingPage(list[tuple[str, int]]):
    """Consecutive members of a ranking with their scores, the highest first."""

    next: str | None
    """The token to pass as `after` for the next page, or `None` on the last page."""

    first_rank: int | None = None
    """The rank of the first entry, if the page is from `around`."""

    def __init__(self, entries: Iterable[tuple[str, int]] = (), next: str | None = None) -> None:
        super().__init__(entries)
        self.next = next


@dataclass(frozen=True, slots=True)
class BucketInfo:
    """A bucket and its properties."""

    name: str
    conflict_rule: ConflictRule
    """What happens to concurrent writes."""
    level: Level
    """The default consistency level."""
    r: int = 0
    """How many replicas a read waits for, or 0 for the level's count."""
    w: int = 0
    """How many replicas a write waits for, or 0 for the level's count."""
    max_bytes: int | None = field(default=None, compare=False)
    """The quota on each node. Only the bucket's owners see it, so comparisons ignore it."""
    when_full: WhenFull = "reject"
    """What the bucket does at its quota."""
    compression: Compression = "none"
    """How nodes compress its records."""


@dataclass(frozen=True, slots=True)
class IndexInfo:
    """A secondary index and the state of its build."""

    name: str
    fields: tuple[str, ...]
    is_grouped: bool
    """Whether it is queried within a group."""
    is_ready: bool
    """Whether it is built."""
    progress: float
    """The progress of the slowest node's build, from 0 to 1."""


@dataclass(frozen=True, slots=True)
class Node:
    """A node in the ring."""

    name: str
    zone: str
    """The node's failure domain."""
    addresses: tuple[str, ...]
    """The node's addresses, in order of preference."""
    weight: int
    """The node's relative share of the data."""
    leaving: bool
    """Whether the node is leaving the ring and handing off its data."""


@dataclass(frozen=True, slots=True)
class Ring:
    """The client's current ring layout: the cluster's nodes and partitioning."""

    generation: int
    """Incremented when the whole cluster is restored from a backup."""
    epoch: int
    """The layout's version number, which increases with every change."""
    partitions: int
    """The number of partitions."""
    replicas: int
    """The number of owners of each partition (the replication factor)."""
    nodes: tuple[Node, ...]
    """The nodes of the ring."""


@dataclass(frozen=True, slots=True)
class NodeStats:
    """The client's view of a node."""

    name: str
    connected: bool
    """Whether the client is connected to the node."""
    usable: bool
    """Whether the client routes operations to the node: true unless the node has failed recently."""
    in_flight: int
    """Operations queued for or in flight to the node."""
    latency: float
    """The moving average of the node's response time per batch, in seconds."""
    load: int
    """The node's self-reported load, from 0 (idle) to 255 (about to reject requests)."""


@dataclass(frozen=True, slots=True)
class Explanation:
    """A key's partition and owners, and the nodes that would currently coordinate its requests."""

    id: str
    """The key's position on the ring: the MD5 hash of the bucket, a zero byte and the key, as 32 hexadecimal digits."""
    partition: int
    view: tuple[int, int]
    """The oldest and newest epochs whose configurations of the partition are active."""
    epoch: int
    """The epoch of the layout that this result is based on."""
    owners: tuple[NodeStats, ...]
    """The owners in order of preference."""
    read_coordinator: str | None
    """The node that would coordinate a read now. Reads are balanced across owners, so the next one may use another
    node.
    """
    write_coordinator: str | None
    """The node that would coordinate a write now."""


@dataclass(frozen=True, slots=True)
class Stats:
    """A client's cumulative statistics and current load."""

    succeeded: int
    """Operations that succeeded."""
    failed: int
    """Operations that failed."""
    cancelled: int
    """Operations that were canceled."""
    retries: int
    """Attempts beyond the first."""
    calls: int
    """Calls sent to nodes. Each carries a batch of operations."""
    operations_sent: int
    """Operations sent in those calls."""
    disconnects: int
    """Connections that were lost."""
    refreshes: int
    """The number of layout fetches."""
    in_flight: int
    """Operations in flight."""
    waiting: int
    """Operations queued because the in-flight limit was reached."""
    retry_tokens: int
    """The remaining retry budget. A retry costs up to 14 tokens, and a success refunds 1."""
    epoch: int
    """The epoch of the layout."""
    nodes: tuple[NodeStats, ...]
    """The nodes of the ring."""
