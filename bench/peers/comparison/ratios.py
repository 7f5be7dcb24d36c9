"""The table of ratios, as Markdown: our rate over that of each other system, the median of the rounds."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

import loads
import report
from rounds import Outcome

SYSTEMS = {"valkey": "Valkey", "etcd": "etcd", "cassandra": "Cassandra"}


def columns(guests: Collection[str]) -> list[str]:
    return [name for name in SYSTEMS if name in (*guests, "etcd")]


def header(guests: Collection[str]) -> str:
    cells = ["load", "in flight", "Quorate ops/s", "p50", *(f"Quorate / {SYSTEMS[name]}" for name in columns(guests)), "fastest setups"]
    return f"| {' | '.join(cells)} |\n{'|---' * len(cells)}|"


def line(outcome: Outcome, guests: Collection[str]) -> str:
    row, ours = outcome.row, outcome.ours
    others = {theirs.contender.store.partition("-")[0]: theirs for theirs in outcome.theirs}
    by_system = {name: f"{outcome.ratio(one):.2f} ({min(outcome.ratios(one)):.2f}–{max(outcome.ratios(one)):.2f})" for name, one in others.items()}
    cells = [
        f"{row.family}, {row.operation}s",
        f"{row.in_flight:,}",
        f"{ours.per_second:,.0f}",
        f"{ours.latencies.percentile_us(50):,.0f} µs",
        *(by_system.get(name, "") for name in columns(guests)),
        f"`{ours.contender}`, `{others['valkey'].contender}`",
    ]
    return f"| {' | '.join(cells)} |"


def as_json(outcomes: list[Outcome], machine: dict[str, Any], settings: dict[str, Any]) -> dict[str, Any]:
    """Tail latencies are null for the stores' own tools, from which only the median is collected."""
    result = report.as_json(outcomes, machine, settings)
    for row in result["rows"]:
        for figures in (row["ours"], *row["theirs"]):
            if any(tool in figures["client"] for tool in (loads.QUORATE_BENCH, loads.VALKEY_BENCHMARK)):
                figures["latency_us"] = dict.fromkeys(figures["latency_us"]) | {"p50": figures["latency_us"]["p50"]}
    return result
