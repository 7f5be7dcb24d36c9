"""Draws the headline YCSB results as SVG. The chart has its own background, so it is legible on any page."""

from collections.abc import Iterator
from html import escape

from ycsb_results import LATENCY, SYSTEMS, THROUGHPUT, Results, rounded, tail

WIDTH, MARGIN, ROW_HEIGHT = 880, 20, 177
PANEL_WIDTH, LABEL_WIDTH, BAR_WIDTH, BAR_PITCH = 154, 72, 88, 21

ROWS = (
    ("Operations per second with {}", "higher", list(THROUGHPUT)),
    ("p99.9 latency in ms at {}", "lower", ["latency A", "latency B", "latency C", "kill A", "join A"]),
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
    for title, better, wanted in ROWS:
        if not (cases := [case for case in wanted if any(results.ranked(case, name) for name in SYSTEMS)]):
            continue
        parts.append(text(MARGIN, top, f"{title.format(results.load(cases[0]))} ({better} is better)", "title"))
        parts += [text(MARGIN, baseline(top, system), name) for system, name in SYSTEMS.items()]
        for column, case in enumerate(cases):
            parts += panel(results, case, MARGIN + LABEL_WIDTH + 8 + column * PANEL_WIDTH, top)
        top += ROW_HEIGHT
    note = f"YCSB, 1 kB records, durable writes, three nodes sharing {results.data['machine']['cpus']} CPUs."
    note += " Each panel has its own scale." + (" * Some operations failed." if results.total("errors") else "")
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" viewBox="0 0 {WIDTH} {top + 8}" role="img">',
            f"<title>YCSB throughput and tail latency of {', '.join(SYSTEMS.values())}</title>",
            STYLE,
            '<rect class="page" width="100%" height="100%" rx="6"/>',
            *parts,
            text(MARGIN, top - 10, note, "note"),
            "</svg>\n",
        ]
    )


def panel(results: Results, case: str, left: int, top: int) -> Iterator[str]:
    yield text(left, top + 26, (THROUGHPUT | LATENCY | {"kill A": "A, worst node killed"})[case], "note")
    worst = {system: cases[-1] for system in SYSTEMS if (cases := results.ranked(case, system))}
    latencies = {system: results.latencies(name, system) for system, name in worst.items()}
    tails = {system: histogram.percentile_us(99.9) for system, histogram in latencies.items()}
    values = results.medians(case, "per_second") if case in THROUGHPUT else tails
    for system, value in values.items():
        width, y = max(1, round(BAR_WIDTH * value / (max(values.values()) or 1))), baseline(top, system)
        yield f'<rect class="{system.split("-")[0]}" x="{left}" y="{y - 12}" width="{width}" height="15"/>'
        label = rounded(value) if case in THROUGHPUT else tail(latencies[system])
        yield text(left + width + 4, y, label + ("*" if results.failed(worst[system], system, "all") else ""))


def baseline(top: int, system: str) -> int:
    return top + 50 + BAR_PITCH * list(SYSTEMS).index(system)


def text(x: int, y: int, content: str, style: str = "label") -> str:
    return f'<text class="{style}" x="{x}" y="{y}">{escape(content)}</text>'
