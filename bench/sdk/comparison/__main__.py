"""`bench/sdk/run`: compares our Python and Node clients with those of Redis, as described in `bench/sdk/README.md`."""

from __future__ import annotations

import argparse
import json
import os
import sys
import tempfile
import time
from pathlib import Path

import report
from arguments import positive
from cases import YCSB_VALUE_BYTES, Row, rows, ycsb_rows
from environment import BuildError, prepare, prepared
from guests import FieldWithGuests
from rounds import Outcome, field_of, measure
from servers import ServerError, redis_command, redis_program
from valkey import Valkey
from workers import WorkerError, Workload


def main() -> int:
    arguments = parse()
    known = rows() + ycsb_rows()
    wanted = [row for row in known if not arguments.only or any(word in row.name for word in arguments.only)]
    if not wanted:
        print(f"no row is named like {arguments.only}; there are: " + ", ".join(row.name for row in known), file=sys.stderr)
        return 2
    try:
        # Checked before minutes of building: without Redis there is nothing to compare with.
        redis_command(0, Path(), synced=False)
        return compare(arguments, wanted)
    except (BuildError, ServerError, WorkerError) as error:
        print(f"bench/sdk: {error}", file=sys.stderr)
        return 1


def compare(arguments: argparse.Namespace, wanted: list[Row]) -> int:
    if arguments.prepared:
        environment = prepared(arguments.prepared.resolve())
    else:
        environment = prepare(build=not (arguments.no_build or arguments.debug), profile="debug" if arguments.debug else "dist")
    workload = Workload(arguments.keys, arguments.value_bytes, arguments.seed)
    most = max(row.in_flight for row in wanted)
    ycsb = [row for row in wanted if row.operation == "ycsb-b"]
    single = [row for row in wanted if row not in ycsb]
    people = arguments.output == "table"

    def show(outcome: Outcome) -> None:
        print(report.table(outcome), flush=True, file=sys.stdout if people else sys.stderr)

    with tempfile.TemporaryDirectory(prefix="quorate-bench-", dir=arguments.directory) as scratch:
        machine = report.machine(environment, Path(scratch))
        if people:
            print(", ".join(f"{name}: {value}" for name, value in machine.items()))
            print(report.HEADER, flush=True)
        began = time.monotonic()
        with field_of(environment, workload, Path(scratch), most) as started:
            outcomes = measure(started, single, arguments.rounds, arguments.seconds, show)
        if ycsb and Path(redis_program()).name != "valkey-server":
            print("the ycsb-b rows are left out: they need Valkey", file=sys.stderr)
        elif ycsb:
            records = Workload(arguments.keys, YCSB_VALUE_BYTES, arguments.seed)
            field = FieldWithGuests(environment, records, Path(scratch), most, {"valkey": Valkey()}, warm_up=False)
            with field.running() as started:
                outcomes += measure(started, ycsb, arguments.rounds, arguments.seconds, show)
    machine["load_after"] = os.getloadavg()[0]
    if people:
        print(report.verdicts(outcomes))
        print(f"{len(outcomes)} rows after {time.monotonic() - began:.0f} s; load {machine['load_before']:.1f} before, {machine['load_after']:.1f} after")
    else:
        settings = {"rounds": arguments.rounds, "seconds": arguments.seconds, **vars(workload), "ycsb_value_bytes": YCSB_VALUE_BYTES}
        print(json.dumps(report.as_json(outcomes, machine, settings), indent=2))
    return 0


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="bench/sdk/run", description="Compare the Python and Node clients with those of Redis, on this machine.")
    parser.add_argument("--rounds", type=positive(int), default=5, help="how often every contender of a row runs (5)")
    parser.add_argument("--seconds", type=positive(float), default=0.6, help="how long each time (0.6)")
    parser.add_argument("--quick", action="store_true", help="one round of half a second: shows that every row runs, measures nothing")
    parser.add_argument("--only", action="append", metavar="WORD", help="rows whose name contains this, as in: 'asyncio get 512', python, put")
    parser.add_argument("--keys", type=positive(int), default=10_000, help="how many different keys (10000)")
    parser.add_argument("--value-bytes", type=positive(int), default=100, help="bytes of a value, except in ycsb-b (100)")
    parser.add_argument("--seed", type=int, default=1, help="where the random choices begin (1)")
    parser.add_argument("--directory", type=Path, help="where the stores keep their data: on the disk that is to be measured (a temporary folder)")
    parser.add_argument("--output", choices=("table", "json"), default="table")
    parser.add_argument("--no-build", action="store_true", help="take the dist builds of an earlier run as they are")
    parser.add_argument("--prepared", type=Path, metavar="FOLDER", help="use the server and clients in this folder")
    parser.add_argument("--debug", action="store_true", help="take the builds for tests as they are, which says nothing about speed; only with --quick")
    arguments = parser.parse_args()
    if arguments.debug and not arguments.quick:
        parser.error("--debug measures nothing: it goes with --quick")
    if arguments.quick:
        # Each is written by itself, and a disk that others use takes its time.
        arguments.keys = min(arguments.keys, 1_000)
        arguments.rounds, arguments.seconds = 1, 0.5
    return arguments


if __name__ == "__main__":
    sys.exit(main())
