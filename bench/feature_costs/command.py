"""Times every feature through every interface, small and a hundred times larger, by turns with its Redis equivalent.

    bench/features                                     # compiles, and then runs everything
    bench/features --build target/dist --rounds 1      # compiles nothing
    bench/features --only 'python get many' --only 'group count'
    bench/features --build NEW --baseline OLD          # compares with another build instead of Valkey

A build is a folder with Cargo's outputs: quorate and lib_native.so, for Node libquorate_napi.so, and for Rust
quorate-feature-worker. The clients' Python and JavaScript come from its sdk-python and sdk-node, if it has them, or
else from this checkout. Needs Linux and an idle machine. bench/README.md explains the output."""

import argparse
import json
import re
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import cache, partial
from itertools import count
from pathlib import Path

import harness
import programs
from environment import BuildError
from servers import ServerError

from . import report
from .builds import Build, compile_all
from .cases import INTERFACES, Case, cases
from .jobs import CaseError, is_supported
from .operations import OPERATIONS
from .stores import HELPER, Cost, Quorate, Store, Valkey

# How often a short call is repeated: enough for tens of milliseconds. The command starts a process for each.
CALLS, COMMAND_CALLS, QUICK_CALLS = 200, 5, 3

TURNS = count()

type Start = Callable[[], Store]
type Stores = Callable[[Start], Store]


def main() -> int:
    options = parse()
    # Otherwise it would leave its data behind.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    try:
        with tempfile.TemporaryDirectory(prefix="quorate-features-", dir=harness.DISK) as scratch:
            machine = programs.machine(Path(scratch))
            rows, failures = measure_all(options, Path(scratch))
    except (BuildError, ServerError) as error:
        sys.exit(f"bench/features: {error}")
    rows.sort(key=report.worst_gap, reverse=True)
    if options.output == "json":
        settings = {name: getattr(options, name) for name in ("rounds", "factor", "nodes")}
        print(json.dumps({"machine": machine, "settings": settings, "rows": rows, "failures": failures}, indent=2))
    else:
        print(report.table(rows), *(f"FAILED: {name}" for name in failures), sep="\n")
    return 1 if failures else 0


def parse() -> argparse.Namespace:
    parser = harness.parser(__doc__, rounds=3)
    add = parser.add_argument
    add("--only", action="append", type=re.compile, metavar="REGEX", help="matches 'INTERFACE CASE'; repeatable")
    add("--list", action="store_true", help="print the names that --only matches")
    add("--build", type=Path, metavar="FOLDER", help="use this build instead of compiling")
    add("--baseline", type=Path, metavar="FOLDER", help="compare with this build instead of Valkey")
    add("--nodes", type=int, choices=(1, 3), default=1, help="of each store (default: 1)")
    add("--factor", type=int, default=100, help="the large size over the small one (default: 100)")
    add("--quick", action="store_true", help="check that every case runs, at tiny sizes; measures nothing")
    add("--output", choices=("table", "json"), default="table")
    options = parser.parse_args()
    if options.factor < 2:
        parser.error("--factor must be at least 2")
    if options.quick:
        options.rounds, options.factor = 1, 2
    names = [
        f"{interface} {case.name}" for case in cases(1, 1) for interface in INTERFACES if is_supported(case, interface)
    ]
    options.names = [name for name in names if not options.only or any(only.search(name) for only in options.only)]
    if not options.names:
        parser.error("--only matches no case; see --list")
    if options.list:
        print(*options.names, sep="\n")
        parser.exit()
    return options


def measure_all(options: argparse.Namespace, scratch: Path) -> tuple[list[report.Row], dict[str, str]]:
    build = Build(options.build or compile_all(), scratch / "build")
    other = Build(options.baseline, scratch / "baseline") if options.baseline else None
    starts: list[Start] = [
        lambda: Quorate(build, options.nodes, scratch),
        lambda: Quorate(other, options.nodes, scratch) if other else Valkey(build, options.nodes, scratch),
    ]
    rows, failures = [], {}
    with ExitStack() as whole_run:
        shared = lazy_stores(whole_run)
        for index, case in enumerate(cases(1, 1)):
            sides = starts if other or OPERATIONS[case.timed.operation].redis else starts[:1]
            with ExitStack() as one_case:
                own = {scale: lazy_stores(one_case) for scale in (1, options.factor)}
                stores = own if case.data.needs_own_cluster else dict.fromkeys(own, shared)
                for interface in INTERFACES:
                    if (name := f"{interface} {case.name}") not in options.names:
                        continue
                    try:
                        rows.append(measure(index, interface, sides, stores, options))
                        print(report.line(rows[-1]), file=sys.stderr, flush=True)
                    except CaseError as error:
                        failures[name] = str(error)
                        print(f"{name} FAILED: {error}", file=sys.stderr, flush=True)
    return rows, failures


def lazy_stores(stack: ExitStack) -> Stores:
    return cache(lambda start: stack.enter_context(closing(start())))


def measure(
    index: int, interface: str, sides: list[Start], stores: dict[int, Stores], options: argparse.Namespace
) -> report.Row:
    """Measures one case through one interface. `stores` has an entry for each size."""
    usual = QUICK_CALLS if options.quick else CALLS
    calls = min(usual, COMMAND_CALLS) if interface == "command" else usual
    # The data is shared by all interfaces, so it can't depend on their number of calls.
    sized = {scale: cases(scale, calls)[index]._replace(data=cases(scale, usual)[index].data) for scale in stores}
    turns = [partial(turn, sized[at], at, interface, stores[at](start), start) for at in sized for start in sides]
    for warm_up in turns[: len(sides)]:
        warm_up()
    return report.row(interface, sized, harness.in_turns(options.rounds, turns, lambda take: take()))


def turn(case: Case, scale: int, interface: str, store: Store, start: Start) -> Cost:
    bucket = store.load(case.data, scale, interface)
    name = f"turn{next(TURNS)}" if case.before or case.after else "base"
    for step in case.before:
        store.run(step, bucket, name, HELPER)
    with ExitStack() as stack:
        if case.needs_empty_cluster:
            source, store = store, stack.enter_context(closing(start()))
            shutil.copytree(source.folder / case.timed.name, store.folder / case.timed.name)
        cost = store.run(case.timed, bucket, name, interface)
        if case.after:
            store.run(case.after, bucket, name, HELPER)
    assert cost, "a store without the operation gets no turn"
    return cost
