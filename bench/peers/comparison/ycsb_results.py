"""The JSON file of the YCSB runs, and its Markdown tables."""

import json
import statistics
from collections.abc import Iterator
from itertools import chain, product
from pathlib import Path
from typing import Any

from histogram import Histogram

SYSTEMS = {
    "quorate": "Quorate",
    "quorate-one": "Quorate one",
    "quorate-split": "Quorate split",
    "valkey": "Valkey",
    "etcd": "etcd",
    "cassandra": "Cassandra",
}
WORKLOADS = {"A": "50% updates", "B": "5% updates", "C": "reads only", "E": "short scans", "F": "read-modify-write"}

THROUGHPUT = {f"throughput {name}": f"{name}: {mix}" for name, mix in WORKLOADS.items()}
UNIFORM = {"uniform put": "puts of uniform keys", "uniform get": "gets of uniform keys"}
RATES = THROUGHPUT | UNIFORM
LATENCY = {f"latency {name}": f"{name}: {mix}" for name, mix in WORKLOADS.items()}
LATENCY |= {"join A": "A, a node joins"}
FAULTS = {f"{kind} {name}": [f"{kind} {name} {node}" for node in "123"] for kind in ("kill", "freeze") for name in "AB"}

# A p99.9 then rests on the slowest 30. With fewer samples, it is shown in parentheses.
SAMPLES_MIN = 30_000


class Results:
    """`data["cases"][CASE][SYSTEM]` is a list of rounds. Rates are their median, and latencies are pooled."""

    def __init__(self, path: Path | None) -> None:
        self.path = path
        self.data = json.loads(path.read_text()) if path and path.exists() else {"systems": {}, "cases": {}}

    def add(self, case: str, system: str, number: int, tally: dict[str, Any]) -> None:
        """Saves a round, and discards that and later rounds of an earlier run."""
        latencies = Histogram()
        latencies.add(tally["buckets"])
        tally["per_second"] = round(per_second(tally), 1)
        for percent in (50, 99, 99.9, 100):
            tally[f"p{percent}_ms"] = round(latencies.percentile_us(percent) / 1000, 3)
        self.data["cases"].setdefault(case, {}).setdefault(system, [])[number:] = [tally]
        if self.path:
            draft = self.path.with_name(f"{self.path.name}.tmp")
            draft.write_text(json.dumps(self.data) + "\n")
            draft.replace(self.path)

    def values(self, case: str, system: str, figure: str) -> list[Any]:
        return [tally[figure] for tally in self.data["cases"].get(case, {}).get(system, [])]

    def medians(self, case: str, figure: str) -> dict[str, float]:
        return {name: statistics.median(values) for name in SYSTEMS if (values := self.values(case, name, figure))}

    def latencies(self, case: str, system: str, operations: str = "all") -> Histogram:
        both, puts = Histogram(), Histogram()
        both.add(chain(*self.values(case, system, "buckets")))
        puts.add(chain(*self.values(case, system, "write_buckets")))
        if operations == "gets":
            both.counts -= puts.counts
        return puts if operations == "puts" else both

    def ranked(self, case: str, system: str, operations: str = "all") -> list[str]:
        """The measured cases of a fault from best to worst: by failed operations, and then by p99.9."""

        def severity(name: str) -> tuple[int, float]:
            return self.failed(name, system, operations), self.latencies(name, system, operations).percentile_us(99.9)

        return sorted((name for name in FAULTS.get(case, [case]) if self.values(name, system, "errors")), key=severity)

    def failed(self, case: str, system: str, operations: str) -> int:
        both, puts = (int(sum(self.values(case, system, figure))) for figure in ("errors", "write_errors"))
        return {"all": both, "gets": both - puts, "puts": puts}[operations]

    def total(self, figure: str) -> float:
        return sum(sum(self.values(case, system, figure)) for case in self.data["cases"] for system in SYSTEMS)

    def load(self, case: str) -> str:
        """The concurrency or rate of a case. There are several if its stores ran with different options."""
        figure, unit = ("in_flight", "in flight") if case in RATES else ("rate", "ops/s")
        loads = {value for name in FAULTS.get(case, [case]) for value in self.medians(name, figure).values()}
        return " or ".join(f"{value:,.0f}" for value in sorted(loads)) + f" {unit}"

    def cell(self, case: str, system: str, operations: str = "all") -> str:
        if not (rates := self.values(case, system, "per_second")):
            return ""
        if case in RATES:
            text = f"{statistics.median(rates):,.0f} ({min(rates):,.0f}\N{EN DASH}{max(rates):,.0f})"
        else:
            latencies = self.latencies(case, system, operations)
            text = f"{rounded(latencies.percentile_us(99) / 1000)} / {tail(latencies)}"
        if case == "join A":
            text += f" over {self.medians(case, 'elapsed_ns')[system] / 1e9:.0f} s"
        invalid = 0 if operations == "puts" else sum(self.values(case, system, "invalid"))
        counts = {"failed": self.failed(case, system, operations), "invalid": invalid}
        return text + "".join(f", {count:,} {figure}" for figure, count in counts.items() if count)

    def ratio_rows(self) -> Iterator[list[str]]:
        """Ratios are taken within each round."""
        for case, system in product(RATES, SYSTEMS):
            ours, theirs = (self.values(case, name, "per_second") for name in ("quorate", system))
            if ratios := [own / other for own, other in zip(ours, theirs, strict=False)]:
                ratio = f"{statistics.median(ratios):.2f} ({min(ratios):.2f}\N{EN DASH}{max(ratios):.2f})"
                cpu = rounded(self.medians(case, "busiest_node_us")[system])
                yield [RATES[case], SYSTEMS[system], "" if system == "quorate" else ratio, cpu]

    def fault_rows(self) -> Iterator[list[str]]:
        for workload, kind, system in product("AB", ("latency", "kill", "freeze"), SYSTEMS):
            case, cells = f"{kind} {workload}", []
            if not self.ranked(case, system):
                continue
            for operations, rank in product(("all", "gets", "puts"), (0, -1)):
                chosen = self.ranked(case, system, operations)[rank]
                cells.append(self.cell(chosen, system, operations) + (f" [{chosen[-1]}]" if case in FAULTS else ""))
            yield [f"{workload}, {kind if case in FAULTS else 'healthy'}", SYSTEMS[system], self.load(case), *cells]

    def markdown(self) -> str:
        lines = []
        for title, cases in (("ops/s (range)", RATES), ("p99 / p99.9 in ms", LATENCY)):
            measured = [case for case in cases if case in self.data["cases"]]
            rows = [[cases[case], self.load(case), *(self.cell(case, name) for name in SYSTEMS)] for case in measured]
            lines += table([title, "load", *SYSTEMS.values()], rows)
        lines += table(["workload", "store", "Quorate / store", "busiest node's CPU, us/op"], list(self.ratio_rows()))
        columns = map(", ".join, product(("all", "gets", "puts"), ("best", "worst")))
        lines += table(["p99 / p99.9 in ms [node]", "store", "load", *columns], list(self.fault_rows()))
        lines.append(f"A p99.9 in parentheses has fewer than {SAMPLES_MIN:,} samples. Node 1 is the leader or primary.")
        return "\n".join([*lines, self.totals()])

    def totals(self) -> str:
        succeeded, errors, invalid = map(self.total, ("operations", "errors", "invalid"))
        return f"{succeeded:,} operations succeeded, {errors:,} failed and {invalid:,} read invalid data."


def table(header: list[str], rows: list[list[str]]) -> list[str]:
    first, *rest = (f"| {' | '.join(cells)} |" for cells in (header, *rows))
    return [first, "|---" * len(header) + "|", *rest, ""] if rows else []


def tail(latencies: Histogram) -> str:
    text = rounded(latencies.percentile_us(99.9) / 1000)
    return text if latencies.counts.total() >= SAMPLES_MIN else f"({text})"


def per_second(tally: dict[str, Any]) -> float:
    return float(tally["operations"] / tally["elapsed_ns"] * 1e9)


def rounded(value: float) -> str:
    return f"{value:.1f}" if value < 10 else f"{value:,.0f}"
