"""`bench/peers/run`: compares Quorate with other stores, as described in `bench/README.md`."""

from __future__ import annotations

import argparse
import json
import os
import signal
import sys
import tempfile
import time
from pathlib import Path
from typing import NoReturn

import guests
import install
import loads
import programs
import ratios
import report
from arguments import positive
from environment import BuildError
from rounds import Outcome, measure
from servers import ServerError
from workers import WorkerError, Workload

# Fewer have no median that one disturbed round could not move.
ROUNDS_MIN = 3

# The trial of each setup takes this share of a turn.
TRIAL_SHARE = 0.4


def main() -> int:
    arguments = parse()
    names = [row.name for row in loads.rows()]
    chosen = {name for name in names if not arguments.only or any(word in name for word in arguments.only)}
    if not chosen:
        print(f"no row is named like {arguments.only}; there are: {', '.join(names)}", file=sys.stderr)
        return 2
    # Without this, they would end the process before it has removed its folder and waited for its processes.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, interrupt)
    try:
        return compare(arguments, chosen)
    except (BuildError, ServerError, WorkerError) as error:
        print(f"bench/peers: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 128 + signal.SIGINT


def interrupt(number: int, _frame: object) -> NoReturn:
    sys.exit(128 + number)


def compare(arguments: argparse.Namespace, chosen: set[str]) -> int:
    install.etcd()
    found = guests.find(arguments.cassandra or (install.cassandra() if "cassandra" in arguments.guests else None))
    built = programs.prepare(build=not arguments.no_build, profile="debug" if arguments.debug else "dist")
    workload = Workload(arguments.keys, arguments.value_bytes, arguments.seed)
    wanted = [row for row in loads.rows(found) if row.name in chosen]
    # People see each row as soon as it is measured.
    progress = sys.stdout if arguments.output == "table" else sys.stderr
    began = time.monotonic()

    def show(outcome: Outcome) -> None:
        print(ratios.line(outcome, found), flush=True, file=progress)

    with tempfile.TemporaryDirectory(prefix="quorate-peers-", dir=arguments.directory) as scratch:
        machine = {
            **programs.machine(Path(scratch)),
            "quorate": report.printed([str(built.quorate), "--version"]),
            "etcd": report.printed(["etcd", "--version"]).splitlines()[0],
            **{name: guest.version() for name, guest in found.items()},
        }
        print(", ".join(f"{name}: {value}" for name, value in machine.items()), file=progress)
        outcomes = []
        print(ratios.header(found), flush=True, file=progress)
        most = max(row.in_flight for row in wanted)
        with guests.FieldWithGuests(built, workload, Path(scratch), most, found, warm_up=not arguments.quick).running() as started:
            for row in wanted:
                fastest = started.fastest(row, arguments.seconds * TRIAL_SHARE)
                outcomes += measure(started, [fastest], arguments.rounds, arguments.seconds, show)
    machine["load_after"] = os.getloadavg()[0]
    if arguments.output == "json":
        settings = {"rounds": arguments.rounds, "seconds": arguments.seconds, **vars(workload)}
        print(json.dumps({**ratios.as_json(outcomes, machine, settings), "left_out": guests.left_out(found)}, indent=2))
        return 0
    for line in guests.left_out(found):
        print("\n" + line)
    print(f"\nafter {time.monotonic() - began:.0f} s; load {machine['load_before']:.1f} before, {machine['load_after']:.1f} after")
    return 0


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="bench/peers/run", description="Compare Quorate with other stores on this machine.")
    parser.add_argument("--rounds", type=positive(int), default=5, help="how often every system runs in a row, at least three times (5)")
    parser.add_argument("--seconds", type=positive(float), default=2.0, help="how long each time (2)")
    parser.add_argument("--quick", action="store_true", help="one short round: shows that every row runs, measures nothing")
    parser.add_argument("--only", action="append", metavar="WORD", help="rows whose name contains this, as in: 'one node put 16', get")
    parser.add_argument("--keys", type=positive(int), default=10_000, help="how many different keys (10000)")
    parser.add_argument("--value-bytes", type=positive(int), default=100, help="bytes of a value (100)")
    parser.add_argument("--seed", type=int, default=1, help="where the random choices begin (1)")
    parser.add_argument("--directory", type=Path, default=Path("/var/tmp"), help="where the stores keep their data: on the disk that is to be measured (/var/tmp)")
    parser.add_argument("--with", dest="guests", action="append", default=[], choices=("cassandra",), help="install this store and include it")
    parser.add_argument("--cassandra", type=Path, metavar="FOLDER", help="where Cassandra 5 has its jars in lib/ (CASSANDRA_HOME, or by the PATH; else left out)")
    parser.add_argument("--output", choices=("table", "json"), default="table")
    parser.add_argument("--no-build", action="store_true", help="take the builds of an earlier run as they are")
    parser.add_argument("--debug", action="store_true", help="take the node that was built for tests, which says nothing about speed; only with --quick")
    arguments = parser.parse_args()
    if arguments.debug and not arguments.quick:
        parser.error("--debug measures nothing: it goes with --quick")
    if arguments.rounds < ROUNDS_MIN:
        parser.error(f"--rounds: a median needs at least {ROUNDS_MIN}")
    if arguments.quick:
        arguments.keys = min(arguments.keys, 1_000)
        arguments.rounds, arguments.seconds = 1, 0.5
    return arguments


if __name__ == "__main__":
    sys.exit(main())
