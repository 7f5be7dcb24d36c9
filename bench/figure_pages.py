"""Writes the results of `bench/figures` into the pages, between `<!-- figures: NAME -->` and `<!-- end -->`.

Verdicts such as "slower" are computed too, so that they can't outlive their figures."""

import json
import re
import textwrap
from collections.abc import Collection, Sequence
from pathlib import Path
from statistics import median
from typing import Any, TypedDict

import ycsb_chart
from feature_costs.report import duration
from ycsb_results import SYSTEMS, THROUGHPUT, Results, table, tail

RESULTS_PAGE = "bench/README.md"
PAGES = ("README.md", RESULTS_PAGE, "tests/sim/scale/README.md")
CHART = "docs/images/ycsb.svg"
BLOCK = re.compile(r"(<!-- figures: (\S+) -->\n).*?(<!-- end -->)", re.DOTALL)
PEERS = ("valkey", "etcd")
INTERFACES = {
    "rust": "Rust",
    "python": "Python",
    "node": "Node",
    "http": "HTTP",
    "command": "command",
    "proxy": "proxy",
}
# In the order in which the simulation prints them.
SCALE_TABLES = ("scale-skewed", "scale-uniform", "scale-planner", "scale-connections", "scale-gossip")


class Result(TypedDict):
    origin: dict[str, str]
    command: str
    seconds: int
    output: str


def write(results: dict[str, Result], root: Path) -> None:
    ycsb = merged(results["ycsb"], results["failures"])
    blocks = {name: f"{shell(result['command'])}\n\n{body(name, result)}" for name, result in results.items()}
    blocks["headline"] = headline(ycsb, merged(results["slow-flushes"]))
    peers = " and ".join(peer_name(ycsb, peer) for peer in PEERS)
    blocks["environment"] = f"{label(results['ycsb'])}\n* Other stores: {peers}"
    blocks |= scale(results["scale"])
    files = {page: fill((root / page).read_text(), blocks, kept={"memory"}) for page in PAGES}
    save(files | {CHART: ycsb_chart.draw(ycsb)}, root)


def write_memory(result: Result, root: Path) -> None:
    """Writes the comparison with Cassandra, and leaves all other figures as they are."""
    about = f"{label(result)}\n* Other store: {peer_name(merged(result), 'cassandra')}"
    block = f"{shell(result['command'])}\n\n{about}\n\n{body('memory', result)}"
    page = (root / RESULTS_PAGE).read_text()
    if "memory" not in (names := {found[2] for found in BLOCK.finditer(page)}):
        raise SystemExit(f"{RESULTS_PAGE} has no block for the section memory.")
    save({RESULTS_PAGE: fill(page, {"memory": block}, kept=names - {"memory"})}, root)


def save(files: dict[str, str], root: Path) -> None:
    for name, text in files.items():
        if text != (root / name).read_text():
            (root / name).write_text(text)
            print(f"wrote {name}")


def fill(page: str, blocks: dict[str, str], kept: Collection[str] = ()) -> str:
    def replace(block: re.Match[str]) -> str:
        if block[2] not in {*blocks, *kept} or block[0].count("<!-- figures:") > 1:
            raise SystemExit(f"{block[1].strip()} names no section, or has no end. The pages are unchanged.")
        return block[0] if block[2] in kept else f"{block[1]}\n{blocks[block[2]].strip()}\n\n{block[3]}"

    return BLOCK.sub(replace, page)


def label(result: Result) -> str:
    return "* Build: {build}\n* Machine: {machine}".format(**result["origin"])


def shell(command: str) -> str:
    """Breaks lines only before an option."""
    lines = textwrap.wrap(re.sub(" (?!--)", "\0", command), 100, break_on_hyphens=False)
    return "```sh\n" + " \\\n  ".join(lines).replace("\0", " ") + "\n```"


def body(name: str, result: Result) -> str:
    match name:
        case "ycsb" | "slow-flushes" | "memory":
            lines = throughput(merged(result))
        case "failures":
            lines = failures(merged(result))
        case "stores":
            lines = stores(json.loads(result["output"]))
        case "features":
            lines = features(json.loads(result["output"]))
        case "cluster" | "large-values":
            lines = [result["output"]]
        case _:
            lines = ["```text", result["output"].rstrip(), "```"]
    return "\n".join(lines)


def merged(*results: Result) -> Results:
    ycsb = Results(None)
    for result in results:
        for key, part in json.loads(result["output"]).items():
            ycsb.data.setdefault(key, {}).update(part)
    return ycsb


def throughput(ycsb: Results) -> list[str]:
    systems = ycsb.data["systems"]
    peers = [system for system in systems if not system.startswith("quorate")]
    rows = [
        [title, *(ycsb.cell(case, name) for name in systems), *(ratio(ratios_to(ycsb, name, case)) for name in peers)]
        for case, title in THROUGHPUT.items()
        if case in ycsb.data["cases"]
    ]
    columns = [*(SYSTEMS[name] for name in systems), *(f"Quorate / {SYSTEMS[peer]}" for peer in peers)]
    return [*table([f"ops/s, {ycsb.load('throughput A')}", *columns], rows), ycsb.totals()]


def ratios_to(ycsb: Results, peer: str, case: str) -> list[float]:
    ours, theirs = (ycsb.values(case, system, "per_second") for system in ("quorate", peer))
    return [one / other for one, other in zip(ours, theirs, strict=True)]


def failures(ycsb: Results) -> list[str]:
    systems = ycsb.data["systems"]
    rows = [
        [title, *(ycsb.cell(ycsb.ranked(case, system)[rank], system) for system in systems)]
        for title, case, rank in ycsb_chart.FAILURES
    ]
    return [*table(["p99 / p99.9 in ms", *(SYSTEMS[name] for name in systems)], rows), ycsb.totals()]


def stores(report: dict[str, Any]) -> list[str]:
    rows = []
    for row in report["rows"]:
        theirs = {other["store"].split("-")[0]: other for other in row["theirs"]}
        setups = f"`{row['ours']['client']}`, `{theirs['valkey']['client']}`"
        rows.append([row["family"], *our_cells(row), *(ratio(theirs[peer]["ratios"]) for peer in PEERS), setups])
    ratios = [f"Quorate / {SYSTEMS[peer]}" for peer in PEERS]
    return table(["cluster", "operation", "in flight", "Quorate ops/s", "p50", *ratios, "fastest setups"], rows)


def features(report: dict[str, Any]) -> list[str]:
    """A line for each case, in the order of their worst gaps."""
    cells: dict[str, dict[str, str]] = {}
    for row in report["rows"]:
        time, gap = duration(row["large"]["ours"]["wall_s"]), row["large"]["gap"]
        cell = f"{time} ({gap:,.1f}\N{MULTIPLICATION SIGN})" if gap else time
        cells.setdefault(row["case"], {})[row["interface"]] = f"**{cell}**" if row["is_superlinear"] else cell
    rows = [[case, *(found.get(name, "") for name in INTERFACES)] for case, found in cells.items()]
    return table(["time per call, and gap", *INTERFACES.values()], rows)


def our_cells(row: dict[str, Any]) -> list[str]:
    rate, p50 = row["ours"]["per_second"], row["ours"]["latency_us"]["p50"]
    return [row["operation"], str(row["in_flight"]), f"{rate:,.0f}", f"{p50:,.0f} µs"]


def scale(result: Result) -> dict[str, str]:
    """The simulation prints Markdown tables, which lack only thousands separators."""
    output = re.sub(r"(?<= )\d{4,}", lambda number: f"{int(number[0]):,}", result["output"])
    tables = dict(zip(SCALE_TABLES, output.strip().split("\n\n"), strict=True))
    return tables | {"scale": f"{shell(result['command'])}\n\n{label(result)}"}


def headline(ycsb: Results, slow: Results) -> str:
    def row(results: Results, peer: str, setting: str = "") -> list[str]:
        ratios = [ratios_to(results, peer, f"throughput {workload}") for workload in "ABCE"]
        return [peer_name(results, peer) + setting, *map(verdict, ratios)]

    def worst(system: str) -> str:
        cases = [case for fault in ("kill A", "freeze A") for case in ycsb.ranked(fault, system)]
        slowest = max((ycsb.latencies(case, system) for case in cases), key=lambda times: times.percentile_us(99.9))
        failed = sum(ycsb.failed(case, system, "all") for case in cases)
        return f"{tail(slowest)} ms on {SYSTEMS[system]}" + (f" ({failed:,} operations failed)" if failed else "")

    rows = [row(ycsb, "valkey"), row(slow, "valkey", ", with 2 ms flushes"), row(ycsb, "etcd")]
    lines = table(["YCSB, compared with", "50% updates", "5% updates", "reads", "scans"], rows)
    tails = f"{worst('quorate')}, {' and '.join(map(worst, PEERS))}"
    return "\n".join([*lines, f"With one node killed or frozen, the worst p99.9 latency is {tails}."])


def verdict(rounds: Sequence[float]) -> str:
    """A store is faster only if it was in every round."""
    word = "**slower**" if max(rounds) < 1 else "**faster**" if min(rounds) > 1 else "mixed"
    return f"{word}, {median(rounds):.2f}\N{MULTIPLICATION SIGN}"


def ratio(rounds: Sequence[float]) -> str:
    return f"{median(rounds):.2f} ({span(rounds)})"


def span(values: Sequence[float]) -> str:
    return "\N{EN DASH}".join(dict.fromkeys(f"{end:.2f}" for end in (min(values), max(values))))


def peer_name(ycsb: Results, peer: str) -> str:
    number = re.findall(r"\d[\d.]+", ycsb.data["systems"][peer]["version"])[0]
    return f"{SYSTEMS[peer]} {number}"
