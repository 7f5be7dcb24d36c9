"""The table of ratios, as Markdown: our rate over that of each other system, the median of the rounds."""

from __future__ import annotations

from loads import DURABILITY, GUESTS
from rounds import Figures, Outcome

SYSTEMS = {
    "redis": "Redis",
    "redis-unpipelined": "Redis, unpipelined",
    "etcd": "etcd",
    "cassandra": "Cassandra",
    "garage": "Garage",
    "disk": "the disk alone",
}


def table(outcomes: list[Outcome]) -> str:
    """A guest has a column only if it took part."""
    present = {system(theirs) for outcome in outcomes for theirs in outcome.theirs}
    systems = [name for name in SYSTEMS if name in present or name not in GUESTS]
    header = "| | durability | Quorate, a second | p50 | client, nodes |" + "".join(f" to {SYSTEMS[name]} |" for name in systems)
    return "\n".join([header, "|---" * (header.count("|") - 1) + "|", *(line(outcome, systems) for outcome in outcomes)])


def line(outcome: Outcome, systems: list[str]) -> str:
    row, ours = outcome.row, outcome.ours
    by_system = {system(theirs): f"{outcome.ratio(theirs):.2f}" for theirs in outcome.theirs}
    durability = [DURABILITY[row.family], *(how for name, how in GUESTS.items() if name in by_system)]
    cells = [
        f"{row.family}, {row.operation}s, {row.in_flight:,} in flight",
        ", ".join(durability) if row.operation == "put" else "",
        f"{ours.per_second:,.0f}",
        f"{ours.latencies.percentile_us(50):,.0f} us",
        f"{ours.client_us:.1f}, {ours.server_us:.1f} us",
        *(by_system.get(name, "") for name in systems),
    ]
    return f"| {' | '.join(cells)} |"


def system(figures: Figures) -> str:
    name = figures.contender.client.name
    return "disk" if name.startswith("disk") else name
