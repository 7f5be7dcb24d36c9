"""Runs `quorate bench` in the background."""

import json
import random
import subprocess
from typing import Any

from .nodes import Cluster
from .records import VALUE_BYTES

EXIT_FAILED_OPERATIONS = 5


class Load:
    """Uniform gets or puts, which have begun when the constructor returns. Without a rate, the loop is closed."""

    def __init__(
        self,
        cluster: Cluster,
        kind: str,
        bucket: str,
        keys: int,
        seconds: float,
        rate: int = 0,
        in_flight: int = 256,
        value_bytes: int = VALUE_BYTES,
    ) -> None:
        """`kind` is `reads` or `writes`."""
        self._cluster, self._kind, self._report = cluster, kind, cluster.folder / f"{kind}-{keys}.json"
        arguments = [
            "bench",
            "--no-preload",
            "--no-limits",
            "--output=json",
            "--warm-up=1ms",
            f"--in-flight={in_flight}",
        ]
        arguments += [f"--bucket={bucket}", f"--keys={keys}", f"--value-bytes={value_bytes}", f"--seconds={seconds}s"]
        # With a repeated seed, the keys would be cached.
        arguments += [f"--seed={random.getrandbits(32)}", f"--reads={100 if kind == 'reads' else 0}"]
        arguments += [f"--rate={rate}"] if rate else []
        with self._report.open("wb") as report:
            self._process = cluster.spawn(*arguments, stdout=report, stderr=subprocess.PIPE)
        assert self._process.stderr
        # Generating millions of keys takes seconds.
        messages = b""
        while b"running for" not in messages:
            if not (line := self._process.stderr.readline()):
                raise SystemExit(f"quorate bench did not start:\n{messages.decode()}")
            messages += line

    def result(self) -> Any:
        """Waits for the count, rate and latencies. They leave out the operations that were refused as `overloaded`,
        which the cluster counts. Exits if any other has failed."""
        self._cluster.finish(self._process, also=EXIT_FAILED_OPERATIONS)
        measured = json.loads(self._report.read_text())["measured"]
        self._cluster.outcomes.update(succeeded=measured["operations"], refused=measured["errors"].pop("overloaded", 0))
        if failures := {name: measured[name] for name in ("errors", "wrong", "unfinished") if measured[name]}:
            raise SystemExit(f"{self._kind} failed: {failures}")
        return measured | measured[self._kind]
