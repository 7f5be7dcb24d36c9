"""What is started or run in its own way: Valkey, Cassandra, and the stores' own benchmark tools."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Protocol

import cassandra
import loads
import native
from cases import Contender, Row, Store
from nodes import Nodes
from rounds import Field
from valkey import Valkey
from workers import Measured, Programs, Worker, Workload

WARM_UP_IN_FLIGHT = 64
# How much longer than other stores a guest may take to write every key once.
LOAD_S = 300.0


class Guest(Protocol):
    """An installed store."""

    @property
    def warm_up_s(self) -> float:
        """For how long it needs an operation, unmeasured, to reach its speed: for each node, as they share the processors."""

    def version(self) -> str: ...
    def start(self, store: Store, count: int, folder: Path) -> Nodes: ...


def find(cassandra_folder: Path | None) -> dict[str, Guest]:
    """Those that are installed, by their names."""
    found: dict[str, Guest | None] = {"valkey": Valkey(), "cassandra": cassandra.find(cassandra_folder)}
    return {name: guest for name, guest in found.items() if guest}


def left_out(found: Mapping[str, Guest]) -> list[str]:
    """A line for each of the others."""
    return [] if "cassandra" in found else ["Cassandra is left out; add it with --with cassandra"]


class FieldWithGuests(Field):
    """Starts them, too, warms them up if asked to, and lets them come to rest after each turn."""

    def __init__(self, programs: Programs, workload: Workload, scratch: Path, most: int, guests: Mapping[str, Guest], *, warm_up: bool) -> None:
        super().__init__(programs, workload, scratch, most)
        self.guests, self.warm_up = guests, warm_up
        self.warm: set[tuple[Store, str]] = set()
        self.loaded_natively: set[Store] = set()
        # The latest rate of each store, by which valkey-benchmark's number of requests is chosen.
        self.rates: dict[Store, float] = {}

    def fastest(self, row: Row, seconds: float) -> Row:
        """The row with the setup of each store that is fastest in a trial of this length."""

        def choose(default: Contender) -> Contender:
            setups = loads.setups(default, row)
            return default if len(setups) == 1 else max(setups, key=lambda setup: self.run(setup, row, seconds)[0].per_second)

        return replace(row, ours=choose(row.ours), theirs=tuple(map(choose, row.theirs)))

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
        is_native = contender.client.name.startswith((loads.QUORATE_BENCH, loads.VALKEY_BENCHMARK))
        measured, server_ns = (self.run_native if is_native else self.run_generator)(contender, row, seconds)
        self.rates[contender.store] = measured.per_second
        return measured, server_ns

    def run_native(self, contender: Contender, row: Row, seconds: float) -> tuple[Measured, int]:
        """Each tool has its own keys, because its values would fail the load generator's checks."""
        store, name = contender.store, contender.client.name
        server, is_ours = self.servers[store], name == loads.QUORATE_BENCH
        if store not in self.loaded_natively:
            if is_ours:
                native.quorate_load(self.environment.quorate, server.endpoint, self.workload)
            else:
                native.valkey_load(server.endpoint, self.workload)
            self.loaded_natively.add(store)
        before = server.processor_ns()
        if is_ours:
            measured = native.quorate_bench(self.environment.quorate, server.endpoint, self.workload, row, seconds)
        else:
            requests = max(10, round(self.rates[store] * seconds / row.in_flight)) * row.in_flight
            measured = native.valkey_benchmark(server.endpoint, self.workload, row, int(name.split()[-1]), requests)
        return measured, server.processor_ns() - before

    def run_generator(self, contender: Contender, row: Row, seconds: float) -> tuple[Measured, int]:
        """The processor time of a guest includes the work that it has left for later."""
        worker, nodes = self.worker(contender), self.server(contender.store)
        if not isinstance(nodes, Nodes) or contender.store.startswith("valkey"):
            return super().run(contender, row, seconds)
        warm_up_s = self.guests[contender.client.name].warm_up_s * len(nodes.processes)
        if self.warm_up and warm_up_s and (contender.store, row.operation) not in self.warm:
            worker.run(row.operation, min(self.most, WARM_UP_IN_FLIGHT), warm_up_s)
            self.warm.add((contender.store, row.operation))
        before = nodes.processor_ns()
        measured = worker.run(row.operation, row.in_flight, seconds)
        nodes.rest()
        return measured, nodes.processor_ns() - before

    @contextlib.contextmanager
    def running(self) -> Iterator[Field]:
        """Stops all stores and workers at the end, also after an error."""
        try:
            yield self
        finally:
            self.stop()
