"""What is compared with what: the rows of the table, and the ways to drive each store. Data only; nothing here runs anything."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import cast

from cases import Client, Contender, Operation, Row, Store

ONE_NODE, THREE_NODES = "one node", "three nodes"

IN_FLIGHT: dict[tuple[str, Operation], tuple[int, ...]] = {
    (ONE_NODE, "put"): (1, 16, 64, 1024),
    (ONE_NODE, "get"): (1, 16, 1024),
    (THREE_NODES, "put"): (16, 64, 512),
    (THREE_NODES, "get"): (16, 512),
}

# The stores' own tools. The number of connections follows the name of Valkey's.
QUORATE_BENCH, VALKEY_BENCHMARK = "quorate bench", "valkey-benchmark -c "


def rows(guests: Collection[str] = ()) -> list[Row]:
    """All rows, in the order of the table, with these guests."""
    found = []
    for (family, operation), depths in IN_FLIGHT.items():
        for depth in depths:
            theirs = [contender(name, family) for name in ("etcd", *guests)]
            found.append(Row(family, operation, depth, contender("quorate", family), tuple(theirs)))
    return found


def contender(name: str, family: str) -> Contender:
    """`Store` names only the stores that every comparison can start."""
    store = cast(Store, name if family == ONE_NODE else f"{name}-3")
    return Contender(Client("rust", name), store)


def setups(default: Contender, row: Row) -> list[Contender]:
    """The ways to drive a store in a row."""
    names = [default.client.name]
    if default.client.name == "quorate":
        names.append(QUORATE_BENCH)
    elif default.client.name == "valkey":
        if row.in_flight > 1:
            names.append("valkey-pool")
        # Replicated puts need one WAITAOF after each batch.
        if (row.family, row.operation) != (THREE_NODES, "put"):
            names += [f"{VALKEY_BENCHMARK}{count}" for count in sorted({1, 2, 4, row.in_flight}) if count <= row.in_flight]
    return [replace(default, client=Client("rust", name)) for name in names]
