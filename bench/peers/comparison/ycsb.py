"""Runs YCSB workloads on three nodes of Quorate, Valkey, etcd and Cassandra. bench/README.md describes the method.

Results are saved after every measurement. Running a case again replaces only its own results. "kill A 1" kills
node 1 of 3, the leader or primary, during workload A. Set QUORATE_BINARY to measure an existing build.
"""

import argparse
import contextlib
import itertools
import math
import os
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import clusters
import install
import programs
import ycsb_chart
from arguments import positive
from cases import Client
from environment import BuildError
from large_store import memory
from nodes import START_TIMEOUT_S
from servers import LOG_LINES_SHOWN, ServerError, threads_ns
from workers import Worker, WorkerError, Workload
from ycsb_results import FAULTS, SYSTEMS, UNIFORM, WORKLOADS, Results, per_second

RECORD_BYTES = 1000
# A fixed rate has a slot for every operation that is due in a stall this long. Further ones queue, which counts too.
STALL_S = 2.0
# A scan reads 50 records on average, so workload E runs at this fraction of the rate.
SCAN_RATE_SHARE = 0.1
LOAD_TIMEOUT_S = 7200.0
# With --memory, the values add up to this multiple of it, which only these stores can hold.
DATA_PER_MEMORY = 5
DISK_SYSTEMS = ["quorate", "cassandra"]
# Quorate takes a suspension for a stall, so its puts read first until the nodes have synced.
SETTLE_S = 3.0

# All rounds of a phase run before the next phase. Faults come last, because a restart discards a JVM's compiled code.
STEADY_CASES = [*(f"{kind} {name}" for kind in ("throughput", "latency") for name in WORKLOADS), *UNIFORM]
PHASES = (STEADY_CASES, ["join A"], *FAULTS.values())
# A failover takes seconds however short the run is, so the smoke test has only one of each kind.
QUICK_CASES = ["throughput", "latency", "uniform", "join", "kill A 1", "freeze B 1"]


class Runner:
    """Measures one store."""

    def __init__(self, cluster: clusters.Cluster, built: programs.Programs, options: argparse.Namespace) -> None:
        self.cluster, self.built, self.options = cluster, built, options
        self.seeds = itertools.count(1)
        self.fastest: dict[str, str] = {}
        self.slots = math.ceil(options.rate * STALL_S)

    @contextlib.contextmanager
    def generator(self, client: str | None = None) -> Iterator[Worker]:
        workload = Workload(self.options.records, self.options.value_bytes, next(self.seeds))
        kind, slots = Client("rust", client or self.cluster.clients[0]), max(self.slots, self.options.in_flight)
        worker = Worker(kind, self.cluster.nodes.endpoint, workload, slots, self.built, self.cluster.folder / "errors")
        with worker.process:
            try:
                yield worker
            finally:
                worker.process.kill()

    def prepare(self, workloads: list[str]) -> list[int]:
        """Loads the records and warms the store up. Returns the first workload's rates, which should level off."""
        with self.generator() as worker:
            for grouped in {name == "E" for name in workloads}:
                worker.answer({"do": "load", "grouped": grouped}, LOAD_TIMEOUT_S)
            rates: list[int] = []
            until = time.monotonic() + (self.options.warm_up if self.cluster.is_jit or self.options.memory else 0)
            while not rates or time.monotonic() < until:
                cycle = [self.saturate(worker, name, self.options.seconds / 4) for name in workloads]
                rates.append(round(per_second(cycle[0])))
        if len(self.cluster.clients) > 1:
            for name in workloads:
                _, self.fastest[name] = max((self.trial(client, name), client) for client in self.cluster.clients)
        return rates

    def trial(self, client: str, workload: str) -> float:
        with self.generator(client) as worker:
            return per_second(self.saturate(worker, workload, self.options.seconds / 4))

    def turn(self, cases: list[str], is_last: bool) -> Iterator[tuple[str, dict[str, Any]]]:
        seconds, first = self.options.seconds, cases[0].split()[1]
        # The nodes have just resumed, and their timers are overdue.
        time.sleep(0 if self.options.quick else SETTLE_S)
        with self.generator() as worker:
            self.pace(worker, first, seconds / 2)
        for case in cases:
            kind, workload, *node = case.split()
            if node:
                if kind in self.cluster.faults:
                    yield case, self.measure_fault(kind, workload, int(node[0]), is_last and case == cases[-1])
                continue
            yield case, self.measure(kind, workload)
            if kind == "join" and not is_last:
                self.cluster.leave()

    def measure(self, kind: str, workload: str) -> dict[str, Any]:
        seconds = self.options.seconds
        if kind in ("throughput", "uniform"):
            with self.generator(self.fastest.get(workload)) as worker:
                self.saturate(worker, workload, seconds / 20)
                before = {process.pid: threads_ns(process.pid) for process in self.cluster.nodes.processes}
                tally = self.saturate(worker, workload, seconds)
                busiest_ns = max(threads_ns(pid) - used for pid, used in before.items())
                return tally | {"busiest_node_us": busiest_ns / 1000 / max(1, tally["operations"])}
        with self.generator() as worker:
            if kind == "join":
                self.cluster.prepare_join()
            self.pace(worker, workload, seconds / 10)
            if kind == "latency":
                return self.pace(worker, workload, 2 * seconds)
            return self.during(worker, workload, self.cluster.join)

    def measure_fault(self, kind: str, workload: str, node: int, is_last: bool) -> dict[str, Any]:
        """Nodes are numbered from 1, starting at the current leader."""
        fault = self.cluster.kill if kind == "kill" else self.cluster.freeze
        with self.cluster.monitored(), self.generator(self.cluster.failover_client) as worker:
            self.pace(worker, workload, self.options.seconds / 5)
            victim = (self.cluster.leader() + node - 1) % 3
            tally = self.during(worker, workload, lambda: fault(victim))
        if not is_last:
            self.cluster.recover(victim)
            if self.cluster.is_jit:
                with self.generator() as worker:
                    self.saturate(worker, workload, self.options.warm_up / 8)
        return tally

    def during(self, worker: Worker, workload: str, event: Callable[[], None]) -> dict[str, Any]:
        """Runs at the fixed rate from shortly before an event, and at least until it is over."""
        hold = self.cluster.folder / "hold"
        hold.touch()
        with ThreadPoolExecutor(1) as pool:
            tally = pool.submit(self.pace, worker, workload, 2 * self.options.seconds, str(hold))
            try:
                time.sleep(self.options.seconds / 4)
                event()
            finally:
                hold.unlink()
            return tally.result()

    def saturate(self, worker: Worker, workload: str, seconds: float) -> dict[str, Any]:
        load = {"operation": workload, "in_flight": self.options.in_flight, "seconds": seconds}
        return load | worker.answer({"do": "tally", **load}, seconds)

    def pace(self, worker: Worker, workload: str, seconds: float, hold: str | None = None) -> dict[str, Any]:
        rate = self.options.rate * (SCAN_RATE_SHARE if workload == "E" else 1)
        load = {"operation": workload, "in_flight": self.slots, "seconds": seconds, "rate": rate}
        return load | worker.answer({"do": "tally", "hold": hold, **load}, seconds + START_TIMEOUT_S)


def compare(options: argparse.Namespace, results: Results, scratch: Path, stack: contextlib.ExitStack) -> bool:
    """Returns whether every store completed every case."""
    built = programs.prepare(build=not options.no_build, profile="debug" if options.debug else "dist")
    machine = programs.machine(scratch)
    results.data["machine"] = {"cpus": machine.pop("processors"), "cpu": machine.pop("processor"), **machine}
    count = 1 if options.memory else options.nodes
    starters: dict[str, Callable[[Path], clusters.Cluster]] = {
        "quorate": lambda folder: clusters.Quorate(folder, built.quorate, "quorate", count),
        "quorate-one": lambda folder: clusters.Quorate(folder, built.quorate, "quorate-one", count),
        "quorate-split": lambda folder: clusters.Quorate(folder, built.quorate, "quorate-split", count),
        "valkey": clusters.Valkey,
        "etcd": clusters.Etcd,
        "cassandra": lambda folder: clusters.Cassandra(folder, count, options.memory),
    }
    runners: dict[str, Runner] = {}
    began = time.monotonic()

    def log(text: str) -> None:
        print(f"{time.monotonic() - began:4.0f} s  {text}", file=sys.stderr)

    @contextlib.contextmanager
    def dropping_on_failure(system: str) -> Iterator[None]:
        try:
            yield
        except (ServerError, WorkerError, OSError) as error:
            log(f"{system} failed and is left out from here on: {error}")
            runners.pop(system, None)
            for path in sorted((scratch / system).glob("log-*")):
                log("\n".join([path.name, *path.read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:]]))

    def start(system: str) -> clusters.Cluster:
        if not options.memory:
            return starters[system](scratch / system)
        with memory.inherited(stack.enter_context(memory.limited(options.cgroup, options.memory << 20))):
            return starters[system](scratch / system)

    if "cassandra" in options.systems:
        # Installers must not run within a store's memory limit.
        install.cassandra()
        install.java()
    for system in options.systems:
        (scratch / system).mkdir()
        with dropping_on_failure(system):
            cluster = start(system)
            stack.callback(cluster.destroy)
            runners[system] = Runner(cluster, built, options)
            with cluster.resumed():
                rates = runners[system].prepare(sorted({case.split()[1] for cases in options.phases for case in cases}))
            about = {"version": cluster.version, "records": options.records, "warm_up_per_second": rates}
            about |= {"memory_mib": options.memory, "added_flush_ms": float(os.environ.get("SLOW_FLUSH_MS", 0))}
            results.data["systems"][system] = about
            log(f"{system} is ready; ops/s while warming up: {rates}")
    joins = options.join_rounds or options.rounds
    rounds = [(cases, n) for cases in options.phases for n in range(joins if "join A" in cases else options.rounds)]
    for cases, number in rounds:
        order = list(runners)
        for system in (order[(number + offset) % len(order)] for offset in range(len(order))):
            with dropping_on_failure(system), runners[system].cluster.resumed():
                for case, tally in runners[system].turn(cases, is_last=(cases, number) == rounds[-1]):
                    results.add(case, system, number, tally)
                    log(f"{case}, {system}, round {number + 1}: {results.cell(case, system)}")
    return len(runners) == len(options.systems)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="bench/peers/ycsb", description=__doc__)
    add = parser.add_argument
    add("--results", type=Path, metavar="FILE", help="the JSON file to create or update")
    add("--report", action="store_true", help="only print the tables of --results")
    add("--chart", type=Path, metavar="FILE", help="also draw the results as SVG")
    add("--only", action="append", metavar="WORD", help="cases with this in their name: latency, 'kill A', 'kill 1'")
    add("--systems", nargs="+", type=str.lower, choices=SYSTEMS, default=list(SYSTEMS))
    add("--nodes", type=positive(int), default=3, help="of Quorate, for throughput and latency (default: 3)")
    add("--value-bytes", type=positive(int), default=RECORD_BYTES, help=f"(default: {RECORD_BYTES})")
    add("--rounds", type=positive(int), default=3, help="(default: 3)")
    add("--join-rounds", type=positive(int), help="for the join, which takes longest (default: --rounds)")
    add("--seconds", type=positive(float), default=10.0, help="per measurement, doubled for latency (default: 10)")
    add("--warm-up", type=positive(float), default=180.0, metavar="SECONDS", help="for JVMs or --memory (default: 180)")
    add("--records", type=positive(int), default=100_000, help="(default: 100000)")
    add("--memory", type=positive(int), metavar="MIB", help="one node each, with five times as much data; needs root")
    add("--cgroup", type=Path, default=memory.own_cgroup(), help="the parent cgroup for --memory, instead of root")
    add("--in-flight", type=positive(int), default=64, help="for throughput (default: 64)")
    add("--rate", type=positive(float), default=500.0, help="operations per second, for latency (default: 500)")
    add("--directory", type=Path, default=Path("/var/tmp"), help="for the stores' data (default: /var/tmp)")
    add("--quick", action="store_true", help="change the defaults to those of a smoke test")
    add("--no-build", action="store_true", help="use the builds of an earlier run")
    add("--debug", action="store_true", help="use unoptimized builds")
    if memory_mib := parser.parse_args().memory:
        parser.set_defaults(systems=DISK_SYSTEMS, records=DATA_PER_MEMORY * (memory_mib << 20) // RECORD_BYTES)
    if parser.parse_args().quick:
        parser.set_defaults(rounds=1, seconds=0.3, warm_up=0.1, records=1100, in_flight=4, rate=100.0)
    options = parser.parse_args()
    options.systems = list(dict.fromkeys(options.systems))
    wanted = [set(words.lower().split()) for words in options.only or (QUICK_CASES if options.quick else [""])]
    if options.memory and not set(options.systems) <= set(DISK_SYSTEMS):
        parser.error(f"--memory is only for {' and '.join(DISK_SYSTEMS)}")
    # Joins and faults are for three nodes.
    phases = PHASES if options.nodes == 3 and not options.memory else PHASES[:1]
    chosen = ([case for case in cases if any(map(set(case.lower().split()).issuperset, wanted))] for cases in phases)
    options.phases = [cases for cases in chosen if cases]
    if not options.phases:
        parser.error(f"--only matches none of: {', '.join(itertools.chain(*phases))}")
    if options.report and not (options.results and options.results.exists()):
        parser.error("--report needs an existing --results file")
    return options


def main() -> int:
    options = parse()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _frame: sys.exit(128 + number))
    results, is_complete = Results(options.results), True
    if not options.report:
        try:
            with contextlib.ExitStack() as stack:
                scratch = tempfile.TemporaryDirectory(prefix="quorate-ycsb-", dir=options.directory.absolute())
                is_complete = compare(options, results, Path(stack.enter_context(scratch)), stack)
        except (BuildError, ServerError, OSError) as error:
            sys.exit(f"bench/peers/ycsb: {error}")
    print(results.markdown())
    if options.chart:
        options.chart.write_text(ycsb_chart.draw(results))
    is_valid = not results.total("invalid") and not (options.quick and results.total("errors"))
    return 0 if is_complete and is_valid else 1


if __name__ == "__main__":
    sys.exit(main())
