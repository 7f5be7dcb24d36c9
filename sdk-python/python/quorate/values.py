"""The plain types that calls return: immutable and comparable values."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Literal

__all__ = ["Change", "Explanation", "Node", "NodeStats", "Receipt", "Ring", "Sibling", "Stats"]

_CLOCK_COUNTER_BITS = 16
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(frozen=True, slots=True)
class Receipt:
    """Which nodes an answer is based on, and for a write, on how many nodes it is durable."""

    answered: tuple[str, ...]
    """The names of the nodes whose answers counted."""
    epoch: int
    """The epoch of the layout under which they counted."""
    need: int
    """How many answers were needed."""
    durable: int
    """For a write: how many nodes had it on disk when it was acknowledged."""
    stand_ins: int
    """How many of `answered` were fallbacks for owners that could not be reached."""
    repaired: bool
    """For a read: whether owners that lacked a version are being repaired."""
    replicas: int
    """How many owners the key has."""


@dataclass(frozen=True, slots=True)
class Sibling:
    """One of the concurrent versions of a key."""

    value: bytes
    """The value; empty when it was not asked for."""
    value_bytes: int
    """The length of the value, also when it was not asked for."""
    clock: int
    """The hybrid logical clock of its write: milliseconds since 1970 in the upper 48 bits, a counter in the lower 16."""
    hash: str
    """XXH3-128 of the value, in 32 hexadecimal digits."""
    expires: int = 0
    """The clock at which it expires; 0 for never."""

    @property
    def written_at(self) -> datetime:
        """When it was written, by the clock of its coordinator."""
        return _EPOCH + timedelta(milliseconds=self.clock >> _CLOCK_COUNTER_BITS)

    @property
    def expires_at(self) -> datetime | None:
        """When it expires, by the nodes' clocks; `None` for never."""
        return _EPOCH + timedelta(milliseconds=self.expires >> _CLOCK_COUNTER_BITS) if self.expires else None


@dataclass(frozen=True, slots=True)
class Change:
    """A write that has taken place, or a marker."""

    bucket: str
    key: bytes
    value: bytes | None
    """The value that was written; `None` for a delete."""
    clock: int
    """The hybrid logical clock of the write: milliseconds since 1970 in the upper 48 bits, a counter in the lower 16."""
    expires: int = 0
    """The clock at which the value expires; 0 for never. That is no change of its own."""
    marker: Literal["reset", "synced"] | None = None
    """Set only by a watch with `resync`; then this is no write. After `reset` come the values of all watched keys, then `synced`:
    a key that has not appeared in between no longer exists."""

    @property
    def expires_at(self) -> datetime | None:
        """When the value expires, by the nodes' clocks; `None` for never."""
        return _EPOCH + timedelta(milliseconds=self.expires >> _CLOCK_COUNTER_BITS) if self.expires else None


@dataclass(frozen=True, slots=True)
class Node:
    """A node of the ring."""

    name: str
    zone: str
    """Its failure domain."""
    addresses: tuple[str, ...]
    """Its addresses, the preferred one first."""
    weight: int
    """Its share of the data relative to the others."""
    leaving: bool
    """Whether it is leaving the ring and handing over its data."""


@dataclass(frozen=True, slots=True)
class Ring:
    """The layout that the client follows: the nodes and the partitioning of the cluster."""

    generation: int
    """Raised when a whole cluster is restored from a backup."""
    epoch: int
    """The number of the layout; a newer layout has a higher one."""
    partitions: int
    """The number of partitions."""
    replicas: int
    """The number of owners of a partition."""
    nodes: tuple[Node, ...]
    """The nodes of the ring."""


@dataclass(frozen=True, slots=True)
class NodeStats:
    """A node as this client sees it."""

    name: str
    connected: bool
    """Whether there is a connection."""
    usable: bool
    """Whether operations are sent there: it has not failed recently, or was not used yet."""
    in_flight: int
    """Operations that wait for it or are under way to it."""
    latency: float
    """A moving average of the time it takes to answer a batch, in seconds."""
    load: int
    """The load that it reports: 0 idle, 255 about to reject requests."""


@dataclass(frozen=True, slots=True)
class Explanation:
    """Which partition and owners a key has, and which nodes would coordinate its requests now."""

    id: str
    """Its position on the ring: MD5 of bucket, a zero byte and key, in 32 hexadecimal digits."""
    partition: int
    view: tuple[int, int]
    """The oldest and the newest epoch whose configuration of the partition is active."""
    epoch: int
    """The epoch of the layout behind this."""
    owners: tuple[NodeStats, ...]
    """The owners in order of preference."""
    read_coordinator: str | None
    """Where a read would go now. Reads choose between owners, so the next one may go to another."""
    write_coordinator: str | None
    """Where a write would go now."""


@dataclass(frozen=True, slots=True)
class Stats:
    """The statistics of a client since it was made, and its current load."""

    succeeded: int
    """Operations that succeeded."""
    failed: int
    """Operations that failed."""
    cancelled: int
    """Operations that were cancelled."""
    retries: int
    """Attempts beyond the first."""
    calls: int
    """Calls that were sent to nodes, each with a batch of operations."""
    operations_sent: int
    """Operations in these calls."""
    disconnects: int
    """Connections that broke."""
    refreshes: int
    """How often the layout was fetched."""
    in_flight: int
    """Operations under way."""
    waiting: int
    """Operations that wait because too many others are under way."""
    retry_tokens: int
    """What is left of the retry budget: a retry costs up to 14 tokens, a success brings back 1."""
    epoch: int
    """The epoch of the layout."""
    nodes: tuple[NodeStats, ...]
    """The nodes of the ring."""
