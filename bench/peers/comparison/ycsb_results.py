"""The JSON file of the YCSB runs, and its Markdown tables."""

import json
import statistics
from pathlib import Path
from typing import Any

from histogram import Histogram

SYSTEMS = {"quorate": "Quorate", "valkey": "Valkey", "etcd": "etcd", "cassandra": "Cassandra"}
WORKLOADS = {"A": "50% updates", "B": "5% updates", "C": "reads only", "E": "short scans", "F": "read-modify-write"}

THROUGHPUT = {f"throughput {name}": f"{name}: {mix}" for name, mix in WORKLOADS.items()}
LATENCY = {f"latency {name}": f"{name}: {mix}" for name, mix in WORKLOADS.items()}
LATENCY |= {"kill A": "A, a node is killed", "join A": "A, a node joins"}


class Results:
    """`data["cases"][CASE][SYSTEM]` is a list of rounds. Each figure is the median of the rounds."""

    def __init__(self, path: Path | None) -> None:
        self.path = path
        self.data = json.loads(path.read_text()) if path and path.exists() else {"systems": {}, "cases": {}}

    def add(self, case: str, system: str, number: int, tally: dict[str, Any]) -> None:
        """Saves a round, and discards that and later rounds of an earlier run."""
        latencies = Histogram()
        latencies.add(tally.pop("buckets"))
        tally["per_second"] = round(per_second(tally), 1)
        for percent in (50, 99, 99.9, 100):
            tally[f"p{percent}_ms"] = round(latencies.percentile_us(percent) / 1000, 3)
        self.data["cases"].setdefault(case, {}).setdefault(system, [])[number:] = [tally]
        if self.path:
            draft = self.path.with_name(f"{self.path.name}.tmp")
            draft.write_text(json.dumps(self.data, indent=1) + "\n")
            draft.replace(self.path)

    def values(self, case: str, system: str, figure: str) -> list[float]:
        return [tally[figure] for tally in self.data["cases"].get(case, {}).get(system, [])]

    def medians(self, case: str, figure: str) -> dict[str, float]:
        return {name: statistics.median(values) for name in SYSTEMS if (values := self.values(case, name, figure))}

    def total(self, figure: str) -> float:
        return sum(sum(self.values(case, system, figure)) for case in self.data["cases"] for system in SYSTEMS)

    def load(self, case: str) -> str:
        """The concurrency or rate of a case. There are several if its stores ran with different options."""
        figure, unit = ("in_flight", "in flight") if case in THROUGHPUT else ("rate", "ops/s")
        return " or ".join(f"{value:,.0f}" for value in sorted(set(self.medians(case, figure).values()))) + f" {unit}"

    def cell(self, case: str, system: str) -> str:
        if not (rates := self.values(case, system, "per_second")):
            return ""
        if case in THROUGHPUT:
            text = f"{statistics.median(rates):,.0f} ({min(rates):,.0f}\N{EN DASH}{max(rates):,.0f})"
        else:
            text = " / ".join(rounded(self.medians(case, figure)[system]) for figure in ("p99_ms", "p99.9_ms"))
        if case == "join A":
            text += f" over {self.medians(case, 'elapsed_ns')[system] / 1e9:.0f} s"
        counts = {figure: sum(self.values(case, system, figure)) for figure in ("errors", "invalid")}
        return text + "".join(f", {count:,} {figure}" for figure, count in counts.items() if count)

    def markdown(self) -> str:
        lines = []
        for title, cases in (("ops/s (range)", THROUGHPUT), ("p99 / p99.9 in ms", LATENCY)):
            lines += [f"| {title} | load | {' | '.join(SYSTEMS.values())} |", "|---" * (2 + len(SYSTEMS)) + "|"]
            for case, label in cases.items():
                if case in self.data["cases"]:
                    cells = [label, self.load(case), *(self.cell(case, system) for system in SYSTEMS)]
                    lines.append(f"| {' | '.join(cells)} |")
            lines.append("")
        succeeded, errors, invalid = map(self.total, ("operations", "errors", "invalid"))
        lines.append(f"{succeeded:,} operations succeeded, {errors:,} failed and {invalid:,} read invalid data.")
        return "\n".join(lines)


def per_second(tally: dict[str, Any]) -> float:
    return float(tally["operations"] / tally["elapsed_ns"] * 1e9)


def rounded(value: float) -> str:
    return f"{value:.1f}" if value < 10 else f"{value:,.0f}"
