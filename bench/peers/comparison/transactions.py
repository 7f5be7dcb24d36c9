"""Measures checkouts of one item on three nodes of Quorate, and transfers between accounts on Quorate and etcd.

Set QUORATE_BINARY to measure an existing build. bench/README.md describes the method.
"""

import argparse
import json
import tempfile
from contextlib import ExitStack
from functools import partial
from itertools import count
from pathlib import Path
from statistics import median

import clusters
import harness
import programs

# The number of accounts, and the methods. The last method is the reference.
CASES = {
    "checkouts": (0, ["checkout", "reservations"]),
    "10,000 accounts": (10_000, ["increments", "compare-and-retry", "etcd"]),
    "10 accounts": (10, ["increments", "compare-and-retry", "etcd"]),
}


def compare(generator: Path, endpoints: str, etcd: clusters.Cluster, options: argparse.Namespace) -> None:
    turns = count()

    def measure(accounts: int, buyers: int, method: str) -> dict[str, float]:
        turn = {
            "method": method,
            "endpoint": etcd.nodes.endpoint if method == "etcd" else endpoints,
            "prefix": f"{next(turns)}/",
            "accounts": accounts,
            "buyers": buyers,
            "seconds": options.seconds,
        }
        figures: dict[str, float] = json.loads(harness.output([str(generator), json.dumps(turn)]))
        return figures

    for name in options.only:
        accounts, methods = CASES[name]
        for buyers in options.buyers:
            results = harness.in_turns(options.rounds, methods, partial(measure, accounts, buyers))
            rates = [[figures["per_second"] for figures in rounds] for rounds in results]
            print(f"{name}, {buyers} buyers")
            for method, rounds, own in zip(methods, results, rates, strict=True):
                slowest, errors = max(it["slowest_ms"] for it in rounds), sum(it["errors"] for it in rounds)
                ratio = harness.ratio(own, rates[-1]) if all(rates[-1]) else "-"
                print(f"  {method}: {median(own):,.0f} a second, {ratio}; slowest {slowest:,.0f} ms, {errors} errors")


def main() -> None:
    parser = harness.parser(__doc__, rounds=3, seconds=2)
    parser.add_argument("--buyers", type=int, nargs="+", default=[16, 64])
    parser.add_argument("--only", nargs="+", choices=CASES, default=list(CASES))
    parser.add_argument("--no-build", action="store_true", help="use the existing builds")
    options = parser.parse_args()
    built = programs.prepare(build=not options.no_build)
    with ExitStack() as stack:
        etcd = clusters.Etcd(Path(stack.enter_context(tempfile.TemporaryDirectory(dir=harness.DISK))))
        stack.callback(etcd.destroy)
        compare(built.load, stack.enter_context(harness.cluster(str(built.quorate), 3)), etcd, options)


if __name__ == "__main__":
    main()
