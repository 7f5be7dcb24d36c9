"""What the comparison scripts in this folder share: the binary, a local cluster, `quorate bench`, and rounds."""

import argparse
import json
import os
import shlex
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent

# /tmp is often in memory, where a flush costs nothing.
DISK = "/var/tmp"

# New nodes sync with each other for up to three seconds, or longer under load. Until then, puts read before they write.
SETTLE_SECONDS = 3


def parser(description: str | None, *, rounds: int, seconds: int | None = None) -> argparse.ArgumentParser:
    """A parser with the options of every comparison, and these defaults."""
    made = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    made.add_argument("--rounds", type=int, default=rounds, choices=range(1, 100), metavar="COUNT")
    if seconds is not None:
        made.add_argument("--seconds", type=int, default=seconds, help=f"of each turn (default: {seconds})")
    return made


def dist_binary() -> str:
    """`QUORATE_BINARY`, or what `cargo build --profile dist` makes."""
    if named := os.environ.get("QUORATE_BINARY"):
        return named
    metadata = ["cargo", "metadata", "--format-version", "1", "--no-deps", "--manifest-path", f"{ROOT}/Cargo.toml"]
    binary = Path(json.loads(output(metadata))["target_directory"], "dist/quorate")
    if not binary.exists():
        raise SystemExit(f"{binary} is missing: run cargo build --profile dist, or set QUORATE_BINARY")
    return str(binary)


def output(command: Sequence[str], timeout: float | None = None) -> str:
    """What a command prints. Exits if it fails."""
    ran = subprocess.run(command, capture_output=True, text=True, check=False, timeout=timeout)
    if ran.returncode != 0:
        raise SystemExit(f"{shlex.join(command)} exited with {ran.returncode}:\n{ran.stderr}{ran.stdout}")
    return ran.stdout


@contextmanager
def cluster(binary: str, nodes: int) -> Iterator[str]:
    """Runs a local cluster and yields its endpoints. The nodes stop when their standard input is closed."""
    with tempfile.TemporaryDirectory(dir=DISK) as folder:
        command = [binary, "testkit", "--nodes", str(nodes), "--dir", folder]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as testkit:
            assert testkit.stdin and testkit.stdout
            try:
                if not (line := testkit.stdout.readline()):
                    raise SystemExit(f"{shlex.join(command)} did not start")
                time.sleep(SETTLE_SECONDS if nodes > 1 else 0)
                yield ",".join(json.loads(line)["endpoints"])
            finally:
                testkit.stdin.close()
                testkit.wait()


def bench(binary: str, *arguments: str) -> Any:
    """The JSON report of one run of `quorate bench`."""
    return json.loads(output([binary, "bench", *arguments, "--no-limits", "--output", "json"]))


def rate(binary: str, *arguments: str) -> float:
    """The operations per second in one run of `quorate bench`."""
    return float(bench(binary, *arguments)["measured"]["operations_per_second"])


def in_turns[Contender, Result](
    rounds: int, contenders: Sequence[Contender], measure: Callable[[Contender], Result]
) -> list[list[Result]]:
    """The results of each contender, one per round. A different one goes first in each round, so that a machine whose
    speed drifts favours none."""
    results: list[list[Result]] = [[] for _ in contenders]
    for number in range(rounds):
        for turn in range(len(contenders)):
            index = (number + turn) % len(contenders)
            results[index].append(measure(contenders[index]))
    return results


def ratio(values: Sequence[float], references: Sequence[float]) -> str:
    """The median and the range of the ratios, each taken within one round."""
    ratios = [value / reference for value, reference in zip(values, references, strict=True)]
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
