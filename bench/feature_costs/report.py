"""Summarizes the rounds of a case as a row of JSON, and prints rows as a table."""

from itertools import batched
from statistics import median
from typing import Any

from .cases import Case
from .stores import Cost

type Row = dict[str, Any]

# A time may grow this much faster than its job without a flag, because single rounds are noisy.
GROWTH_MAX = 2

LAYOUT = "{:>8}{:>8}{:>8} {:2}{:8}{:32}{:>9}{:>9}{:>9}{:>18}{:>18}{:>6}"
HEADER = (
    ("gap", "", "growth", "", "", "", "time", "", "", "client CPU", "server CPU", ""),
    ("small", "large", "", "", "", "", "small", "large", "theirs", "large / theirs", "large / theirs", "MB"),
)


def row(interface: str, sized: dict[int, Case], costs: list[list[Cost]]) -> Row:
    """`costs` has the rounds of Quorate and then of the other store, if any, for each size. Figures are per call."""
    (small_scale, case), (large_scale, large_case) = min(sized.items()), max(sized.items())
    small_rounds, large_rounds = batched(costs, len(costs) // 2, strict=True)
    small, large = size(case.timed.calls, *small_rounds), size(large_case.timed.calls, *large_rounds)
    # Work in the background shows only in the CPU time, and waiting only in the wall time.
    growth = max(
        sum(large["ours"][name] for name in names) / sum(small["ours"][name] for name in names)
        for names in (["wall_s"], ["client_cpu_s", "server_cpu_s"])
    )
    if case.grows and small["calls"] == large["calls"]:
        growth /= large_scale / small_scale
    summary = {"case": case.name, "interface": interface, "growth": growth, "is_superlinear": growth > GROWTH_MAX}
    return summary | {"small": small, "large": large}


def size(calls: int, ours: list[Cost], theirs: list[Cost] | None = None) -> dict[str, Any]:
    def per_call(rounds: list[Cost]) -> dict[str, float]:
        medians = dict(zip(Cost._fields, map(median, zip(*rounds, strict=True)), strict=True))
        return {name: value / calls if name.endswith("_s") else value for name, value in medians.items()}

    if not theirs:
        return {"calls": calls, "ours": per_call(ours), "theirs": None, "gap": None, "gaps": []}
    gaps = [one.wall_s / other.wall_s for one, other in zip(ours, theirs, strict=True)]
    return {"calls": calls, "ours": per_call(ours), "theirs": per_call(theirs), "gap": median(gaps), "gaps": gaps}


def worst_gap(row: Row) -> float:
    """The small size is left out, because it takes too little time to be ranked by."""
    return float(row["large"]["gap"] or 0)


def table(rows: list[Row]) -> str:
    return "\n".join([*(LAYOUT.format(*cells) for cells in HEADER), *map(line, rows)])


def line(row: Row) -> str:
    small, large = row["small"], row["large"]
    ours, theirs = large["ours"], large["theirs"] or {}
    gaps = (f"{size['gap']:,.1f}" if size["gap"] else "-" for size in (small, large))
    times = (duration(costs.get("wall_s")) for costs in (small["ours"], ours, theirs))
    cpu = (f"{duration(ours[name])} / {duration(theirs.get(name))}" for name in ("client_cpu_s", "server_cpu_s"))
    growth, peak = (f"{row['growth']:.2f}", "!" * row["is_superlinear"]), round(ours["peak_bytes"] / 1e6) or ""
    return LAYOUT.format(*gaps, *growth, row["interface"], row["case"], *times, *cpu, peak).rstrip()


def duration(seconds: float | None) -> str:
    if seconds is None:
        return "-"
    unit, factor = ("s", 1) if seconds >= 1 else ("ms", 1e3) if seconds >= 1e-3 else ("µs", 1e6)
    return f"{seconds * factor:.{0 if seconds * factor >= 100 else 1}f} {unit}"
