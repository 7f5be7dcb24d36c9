"""The figures as JSON, and the names of the CPU and of programs' versions."""

from __future__ import annotations

import platform
import subprocess
from pathlib import Path
from typing import Any

from rounds import Figures, Outcome

PERCENTILES = (50.0, 99.0, 99.9)


def as_json(outcomes: list[Outcome], machine: dict[str, Any], settings: dict[str, Any]) -> dict[str, Any]:
    return {"machine": machine, "settings": settings, "rows": [row_as_json(outcome) for outcome in outcomes]}


def row_as_json(outcome: Outcome) -> dict[str, Any]:
    row = outcome.row
    theirs = [
        figures_as_json(figures)
        | {"ratio": outcome.ratio(figures), "ratios": outcome.ratios(figures)}
        for figures in outcome.theirs
    ]
    return {
        "name": row.name,
        "family": row.family,
        "operation": row.operation,
        "in_flight": row.in_flight,
        "ratio": outcome.ratio(outcome.strongest),
        "strongest": str(outcome.strongest.contender),
        "ours": figures_as_json(outcome.ours),
        "theirs": theirs,
    }


def figures_as_json(figures: Figures) -> dict[str, Any]:
    return {
        "client": str(figures.contender.client),
        "store": figures.contender.store,
        "per_second": figures.per_second,
        "rounds_per_second": [measured.per_second for measured in figures.rounds],
        "operations": figures.operations,
        "client_processor_us": figures.client_us,
        "server_processor_us": figures.server_us,
        "latency_us": {f"p{percent:g}": figures.latencies.percentile_us(percent) for percent in PERCENTILES},
    }


def processor_name() -> str:
    for text in Path("/proc/cpuinfo").read_text().splitlines():
        if text.startswith("model name"):
            return text.split(":", 1)[1].strip()
    return platform.machine()


def printed(command: list[str]) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()
