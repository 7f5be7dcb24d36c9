"""The stores that take part only where they are installed: Cassandra and Garage."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Protocol

import cassandra
import garage
from cases import Contender, Row, Store
from nodes import Nodes
from rounds import Field
from workers import Measured, Programs, Worker, Workload

HOW_TO_GET = {"cassandra": cassandra.HOW_TO_GET, "garage": garage.HOW_TO_GET}

WARM_UP_IN_FLIGHT = 64
# In a shorter turn, no put at all might end.
TURN_MIN_S = 2.0
# How much longer than other stores a guest may take to write every key once.
LOAD_S = 300.0


class Guest(Protocol):
    """An installed store."""

    @property
    def warm_up_s(self) -> float:
        """For how long it needs an operation, unmeasured, to reach its speed: for each node, as they share the processors."""

    def version(self) -> str: ...
    def start(self, store: Store, count: int, folder: Path) -> Nodes: ...


def find(cassandra_folder: Path | None, garage_program: Path | None) -> dict[str, Guest]:
    """Those that are installed, by their names."""
    found: dict[str, Guest | None] = {"cassandra": cassandra.find(cassandra_folder), "garage": garage.find(garage_program)}
    return {name: guest for name, guest in found.items() if guest}


def left_out(found: Mapping[str, Guest]) -> list[str]:
    """A line for each of the others."""
    return [f"{name.title()} was not found and is left out; to get it: {how}" for name, how in HOW_TO_GET.items() if name not in found]


class FieldWithGuests(Field):
    """Starts them, too, warms them up if asked to, and lets them come to rest after each turn."""

    def __init__(self, programs: Programs, workload: Workload, scratch: Path, most: int, guests: Mapping[str, Guest], *, warm_up: bool) -> None:
        super().__init__(programs, workload, scratch, most)
        self.guests, self.warm_up = guests, warm_up
        self.warm: set[tuple[Store, str]] = set()

    def worker(self, contender: Contender) -> Worker:
        store = contender.store
        name, _, count = store.partition("-")
        if name in self.guests and store not in self.servers:
            folder = self.scratch.absolute() / store
            folder.mkdir()
            self.servers[store] = self.guests[name].start(store, int(count or 1), folder)
            super().worker(contender).answer({"do": "load"}, LOAD_S)
        return super().worker(contender)

    def run(self, contender: Contender, row: Row, seconds: float) -> tuple[Measured, int]:
        """The processor time of a guest includes the work that it has left for later."""
        worker, nodes = self.worker(contender), self.server(contender.store)
        if not isinstance(nodes, Nodes):
            return super().run(contender, row, seconds)
        warm_up_s = self.guests[contender.client.name].warm_up_s * len(nodes.processes)
        if self.warm_up and warm_up_s and (contender.store, row.operation) not in self.warm:
            worker.run(row.operation, min(self.most, WARM_UP_IN_FLIGHT), warm_up_s)
            self.warm.add((contender.store, row.operation))
        before = nodes.processor_ns()
        measured = worker.run(row.operation, row.in_flight, max(seconds, TURN_MIN_S))
        nodes.rest()
        return measured, nodes.processor_ns() - before

    @contextlib.contextmanager
    def running(self) -> Iterator[Field]:
        """Stops all stores and workers at the end, also after an error."""
        try:
            yield self
        finally:
            self.stop()
