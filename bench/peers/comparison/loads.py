"""What is compared with what: the rows of the table, and how durable a put is in each of them. Data only; nothing here runs anything."""

from __future__ import annotations

from collections.abc import Collection
from typing import cast

from cases import Client, Contender, Row, Store

ONE_NODE, THREE_NODES = "one node", "three nodes"

PUTS = {ONE_NODE: (1, 16, 64, 512, 1024), THREE_NODES: (16, 64, 512)}
# Redis's own benchmark measures with `-P 16`: sixteen commands on one connection without waiting for answers.
GETS = (1, 16)

QUORATE = Client("rust", "quorate", label="Quorate")
REDIS = Client("rust", "redis", label="Redis")
REDIS_UNPIPELINED = Client("rust", "redis-unpipelined", label="Redis, unpipelined")
ETCD = Client("rust", "etcd", label="etcd, WAL fsync")

# The stores that take part where they are installed, and what they do for a put.
GUESTS = {"cassandra": "`commitlog_sync: batch` at QUORUM", "garage": "`metadata_fsync`"}
# With more in flight, a put of Garage takes much of a turn, and those that are under way at its end would be missed.
GARAGE_IN_FLIGHT_MAX = 64

# What an acknowledged put has been through, by the name of the store.
DURABILITY = {
    ONE_NODE: "journal flushed, `appendfsync always`, WAL fsync",
    THREE_NODES: "flushed on two of three nodes: journals (N = 3, W = 2), WAL fsync",
}


def rows(guests: Collection[str] = ()) -> list[Row]:
    """All rows, in the order of the table, with these of the `GUESTS`."""
    puts = {
        ONE_NODE: (
            Contender(REDIS, "redis-always"),
            Contender(REDIS_UNPIPELINED, "redis-always"),
            Contender(ETCD, "etcd"),
            Contender(Client("rust", "disk", label="disk, one append and flush"), "disk", counts=False),
        ),
        THREE_NODES: (
            Contender(ETCD, "etcd-3"),
            Contender(Client("rust", "disk-thrice", label="disk, three logs at once"), "disk-3", counts=False),
        ),
    }
    ours = {
        ONE_NODE: Contender(Client("rust", "quorate", label="Quorate, synced commit"), "quorate"),
        THREE_NODES: Contender(Client("rust", "quorate", label="Quorate, synced commits, W = 2"), "quorate-3"),
    }
    found = [
        Row(family, "put", depth, ours[family], without_repeats(theirs, depth) + invited(guests, family, depth), aim=1.0)
        for family, theirs in puts.items()
        for depth in PUTS[family]
    ]
    both = (Contender(REDIS, "redis"), Contender(REDIS_UNPIPELINED, "redis"))
    gets = [
        Row(ONE_NODE, "get", depth, Contender(QUORATE, "quorate"), without_repeats(both, depth) + invited(guests, ONE_NODE, depth), aim=1.0)
        for depth in GETS
    ]
    return found + gets


def invited(guests: Collection[str], family: str, depth: int) -> tuple[Contender, ...]:
    """The guests of a row. `Store` names only the stores that every comparison can start."""
    return tuple(
        Contender(Client("rust", name, label=name.title()), cast(Store, name if family == ONE_NODE else f"{name}-3"))
        for name in guests
        if name != "garage" or depth <= GARAGE_IN_FLIGHT_MAX
    )


def without_repeats(theirs: tuple[Contender, ...], depth: int) -> tuple[Contender, ...]:
    """One operation at a time can't be pipelined, so Redis takes part once."""
    return tuple(one for one in theirs if depth > 1 or one.client != REDIS_UNPIPELINED)
