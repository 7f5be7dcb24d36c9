"""Measures three nodes that each hold 20 million records of 100 bytes, with five times as much data as memory.

    bench/size cluster                                   # needs about 40 GB of disk space
    bench/size cluster --scale 0.1 --baseline OLD_BINARY --rounds 3
    bench/size cluster --scale 0.1 --only outage join

Each binary loads its directories once, and they stay in --keep until you delete them. Each turn runs on a copy, and
ends by verifying every replica. The run fails if an operation fails other than with `overloaded`, a replica is wrong,
or a node is killed for exceeding its memory limit. Needs Linux and permission to create cgroups. bench/README.md
describes the phases."""

import argparse
import fcntl
import json
import math
import os
import shutil
import signal
import sys
import time
from dataclasses import asdict
from functools import partial
from pathlib import Path
from statistics import median

import harness

from . import memory, phases, records, requests, single_node
from .nodes import Cluster, discard_watch_logs, store_bytes
from .phases import Figures

KEYS = 20_000_000
DATA_PER_MEMORY = 5
MIB = 1 << 20

# A node does not start with less.
MEMORY_MIB_MIN = 128


def main(arguments: list[str]) -> None:
    options = parse(arguments)
    binaries = {"baseline": options.baseline} if options.baseline else {}
    binaries["current"] = harness.dist_binary()
    # Nodes would take these as settings, and commands as the address of another cluster.
    for name in [name for name in os.environ if name.startswith("QUORATE_")]:
        del os.environ[name]
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    if phases.PHASES.keys() & options.only:
        with memory.limited(options.cgroup, MEMORY_MIB_MIN * MIB):
            pass  # Fail now, not after the load.
    options.keep.mkdir(parents=True, exist_ok=True)
    with (options.keep / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise SystemExit(f"another run is using {options.keep}") from None
        results = harness.in_turns(options.rounds, list(binaries.items()), partial(take_turn, options))
    report([harness.output([binary, "--version"]).strip() for binary in binaries.values()], results)


def parse(arguments: list[str]) -> argparse.Namespace:
    names = [*phases.PHASES, *single_node.PHASES, *requests.PHASES]
    parser = harness.parser(__doc__, rounds=1)
    parser.add_argument("--scale", type=float, default=1, help=f"of {KEYS:,} keys, from 0.001 to 100 (default: 1)")
    parser.add_argument("--value-bytes", type=int, default=records.VALUE_BYTES, help="of those keys (default: 100)")
    parser.add_argument("--only", nargs="+", choices=names, default=names, metavar="PHASE", help=", ".join(names))
    parser.add_argument("--baseline", metavar="BINARY", help="compare with this binary, in turns")
    parser.add_argument("--seconds", type=int, default=5, help="of each client load (default: 5)")
    parser.add_argument("--missed", type=int, metavar="KEYS", help="in an outage (default: 5%%, at most 100,000)")
    parser.add_argument("--keep", type=Path, default=Path(harness.DISK, "quorate-size"), help="default: %(default)s")
    parser.add_argument("--cgroup", type=Path, default=memory.own_cgroup(), help="the parent of the nodes' cgroups")
    options = parser.parse_args(arguments)
    if not 0.001 <= options.scale <= 100:
        parser.error("--scale must be between 0.001 and 100")
    options.keys = round(KEYS * options.scale)
    if options.missed is None:
        options.missed = min(options.keys // 20, 100_000)
    if options.seconds < 1 or min(options.missed, options.value_bytes) < 100:
        parser.error("--seconds must be at least 1, and --missed and --value-bytes at least 100")
    if options.baseline and not shutil.which(options.baseline):
        parser.error(f"{options.baseline} is not an executable")
    return options


def take_turn(options: argparse.Namespace, contender: tuple[str, str]) -> dict[str, float]:
    """Prints figures as they arrive. A failed turn leaves its directories and logs until the next one."""
    (role, binary), began, results = contender, time.monotonic(), {}
    folder = options.keep / "current-turn"
    shutil.rmtree(folder, ignore_errors=True)
    loaded = options.keep / f"{role}-{options.keys}-{options.value_bytes}"
    for name, value in measure(options, binary, loaded, folder):
        print(f"[{role}, {time.monotonic() - began:.0f} s] {name}: {number(value)}", file=sys.stderr)
        results[name] = value
    shutil.rmtree(folder)
    return results


def measure(options: argparse.Namespace, binary: str, loaded: Path, folder: Path) -> Figures:
    if phases.PHASES.keys() & options.only:
        yield from measure_cluster(options, binary, loaded, folder)
    share, limit = min(1, 10 * options.scale), (options.cgroup, MEMORY_MIB_MIN * MIB)
    for name, phase in single_node.PHASES.items():
        if name in options.only:
            yield from prefixed(name, phase(binary, folder / name, share))
    for name, measurement in requests.PHASES.items():
        if name in options.only:
            yield from prefixed(name, measurement(requests.Setup(binary, folder / name, share, options.seconds, limit)))


def measure_cluster(options: argparse.Namespace, binary: str, loaded: Path, folder: Path) -> Figures:
    expected = load_once(binary, loaded, options.keys, options.value_bytes)
    size = store_bytes(loaded / "n1")
    limit_mib = max(MEMORY_MIB_MIN, size // DATA_PER_MEMORY // MIB)
    yield "node: MiB of data", size / MIB
    yield "node: MiB of memory", limit_mib
    yield "node: bytes of files per record", size / options.keys
    shutil.copytree(loaded, folder)
    memory.evict(folder)
    with Cluster(binary, folder, (options.cgroup, limit_mib * MIB)) as cluster:
        cluster.open(records.REPLICAS)
        cluster.settle()
        sizes = options.keys, options.value_bytes, options.missed
        turn = phases.Turn(cluster, loaded, *sizes, options.seconds, expected)
        for name, phase in phases.PHASES.items():
            if name in options.only:
                yield from prefixed(name, phase(turn))
        yield "clients: operations that succeeded", cluster.outcomes["succeeded"]
        yield "clients: operations refused as overloaded", cluster.outcomes["refused"]
        phases.sync(cluster)
        cluster.stop(cluster.members)
        for node in cluster.nodes:
            assert node.cgroup
            yield f"{node.name}: peak MiB", memory.peak_bytes(node.cgroup) / MIB
            yield f"{node.name}: peak MiB without the page cache", node.peak_anonymous_bytes / MIB
    yield "replicas verified", records.verify(binary, [node.data for node in cluster.members], expected)


def load_once(binary: str, folder: Path, keys: int, value_bytes: int) -> records.Digest:
    """Loads without a memory limit. The digest is written last, so an interrupted load starts over."""
    saved = folder / "digest.json"
    if not saved.exists():
        shutil.rmtree(folder, ignore_errors=True)
        digest = records.Digest()
        with Cluster(binary, folder) as cluster:
            cluster.open(records.REPLICAS)
            cluster.settle()
            phases.sync(cluster)
            phases.stop_reaping(cluster)
            records.load(cluster, records.generate(records.LOADED, keys, value_bytes=value_bytes), digest)
            cluster.stop(cluster.members)
        discard_watch_logs(folder)
        saved.write_text(json.dumps(asdict(digest)))
    return records.Digest(**json.loads(saved.read_text()))


def prefixed(phase: str, figures: Figures) -> Figures:
    return ((f"{phase}: {name}", value) for name, value in figures)


def report(versions: list[str], results: list[list[dict[str, float]]]) -> None:
    """Prints a Markdown table of medians, and of the second binary's ratio to the first."""
    is_comparison = len(versions) == 2
    header = ["figure", *versions, *(["ratio"] if is_comparison else [])]
    rows = [header, ["---"] * len(header)]
    for name in results[0][0]:
        values = [[turn[name] for turn in turns] for turns in results]
        rows.append([name, *(number(median(rounds)) for rounds in values)])
        if is_comparison:
            is_defined = all(values[0]) and not math.isnan(sum(values[0] + values[1]))
            rows[-1].append(harness.ratio(values[1], values[0]) if is_defined else "")
    print("\n".join(f"| {' | '.join(row)} |" for row in rows))


def number(value: float) -> str:
    return "too short to measure" if math.isnan(value) else f"{value:,.{2 if 0 < value < 100 else 0}f}"
