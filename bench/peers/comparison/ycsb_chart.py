"""Draws the headline YCSB results as SVG. The chart has its own background, so it is legible on any page."""

from collections.abc import Iterator
from html import escape

from ycsb_results import SYSTEMS, THROUGHPUT, Results, rounded, tail

WIDTH, MARGIN, ROW_PADDING = 880, 20, 72
PANEL_WIDTH, LABEL_WIDTH, BAR_WIDTH, BAR_PITCH = 152, 84, 84, 21

# A panel has a title, a case, and an index into the case's ranked nodes.
BEST, WORST = 0, -1
RATES = [(title, case, WORST) for case, title in THROUGHPUT.items()]
FAILURES = [
    ("healthy", "latency A", WORST),
    ("killed, best case", "kill A", BEST),
    ("killed, worst case", "kill A", WORST),
    ("frozen, best case", "freeze A", BEST),
    ("frozen, worst case", "freeze A", WORST),
]
ROWS = (
    ("Operations per second with {} (higher is better)", RATES),
    ("p99.9 latency in ms when a node fails, workload A at {} (lower is better)", FAILURES),
)

STYLE = """<style>
text { font: 13px system-ui, sans-serif; fill: #1f2328 }
.title { font-size: 15px; font-weight: 600 } .note { fill: #59636e }
rect { fill: #9ba5b0 } .page { fill: #fff } .quorate { fill: #0969da }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 } .note { fill: #9ba5b0 }
  rect { fill: #656c76 } .page { fill: #0d1117 } .quorate { fill: #4493f8 }
}
</style>"""


def draw(results: Results) -> str:
    parts, top = [], 32
    for heading, wanted in ROWS:
        if not (systems := [name for name in SYSTEMS if any(results.ranked(case, name) for _, case, _ in wanted)]):
            continue
        panels = [one for one in wanted if any(results.ranked(one[1], name) for name in systems)]
        baselines = {system: top + 50 + BAR_PITCH * index for index, system in enumerate(systems)}
        parts.append(text(MARGIN, top, heading.format(results.load(panels[0][1])), "title"))
        parts += [text(MARGIN, y, SYSTEMS[system]) for system, y in baselines.items()]
        for column, (title, case, rank) in enumerate(panels):
            left = MARGIN + LABEL_WIDTH + 8 + column * PANEL_WIDTH
            parts += [text(left, top + 26, title, "note"), *bars(results, case, rank, left, baselines)]
        top += ROW_PADDING + BAR_PITCH * len(systems)
    names = ", ".join(SYSTEMS[system] for system in results.data["systems"])
    note = f"YCSB, 1 kB records, durable writes, three nodes sharing {results.data['machine']['cpus']} CPUs."
    note += " Each panel has its own scale." + (" * Some operations failed." if results.total("errors") else "")
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" viewBox="0 0 {WIDTH} {top + 8}" role="img">',
            f"<title>YCSB throughput and tail latency of {names}</title>",
            STYLE,
            '<rect class="page" width="100%" height="100%" rx="6"/>',
            *parts,
            text(MARGIN, top - 10, note, "note"),
            "</svg>\n",
        ]
    )


def bars(results: Results, case: str, rank: int, left: int, baselines: dict[str, int]) -> Iterator[str]:
    chosen = {system: cases[rank] for system in baselines if (cases := results.ranked(case, system))}
    latencies = {system: results.latencies(name, system) for system, name in chosen.items()}
    tails = {system: histogram.percentile_us(99.9) for system, histogram in latencies.items()}
    values = results.medians(case, "per_second") if case in THROUGHPUT else tails
    for system, value in values.items():
        width, y = max(1, round(BAR_WIDTH * value / (max(values.values()) or 1))), baselines[system]
        yield f'<rect class="{system.split("-")[0]}" x="{left}" y="{y - 12}" width="{width}" height="15"/>'
        label = rounded(value) if case in THROUGHPUT else tail(latencies[system])
        yield text(left + width + 4, y, label + ("*" if results.failed(chosen[system], system, "all") else ""))


def text(x: int, y: int, content: str, style: str = "label") -> str:
    return f'<text class="{style}" x="{x}" y="{y}">{escape(content)}</text>'
