"""What a run prints and records: progress, failures with the command that reproduces them, and the summary."""

import json
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from .job import ROOT, Format, Outcome, Result
from .pool import Finished, Running

# Jobs that take less than this and pass are only counted.
SHOWN_SECONDS = 5

# A run is never silent for longer than this.
PROGRESS_SECONDS = 15

SLOWEST_SHOWN = 10

# Nodes and builds need more free space than this.
FREE_BYTES_MIN = 2 << 30


class Report:
    def __init__(self, command: str) -> None:
        """`command` runs this tier at this scale; a job's name after it runs that job."""
        self._command = command
        self._started = time.monotonic()
        self._progress_shown = self._started
        self._finished: list[Finished] = []

    def add(self, finished: Finished) -> None:
        self._finished.append(finished)
        if finished.has_failed:
            print(f"FAILED {finished.job.name}\n{finished.output}\nreproduce: {self._reproduce(finished)}", flush=True)
        elif finished.seconds >= SHOWN_SECONDS:
            print(f"{time.monotonic() - self._started:4.0f} s  {timing(finished)}", flush=True)

    def show_progress(self, running: Sequence[Running], waiting: int) -> None:
        now = time.monotonic()
        if not running or now - self._progress_shown < PROGRESS_SECONDS:
            return
        self._progress_shown = now
        oldest = running[0]
        if oldest.job.format is Format.STEP:
            last_line = oldest.log.read_text(errors="replace").strip().rpartition("\n")[2].strip()
            state = f"{oldest.job.name}  {last_line}"
        else:
            state = f"{self._counts()}; jobs left: {len(running) + waiting}"
        print(f"{now - self._started:4.0f} s  {state}", file=sys.stderr, flush=True)

    def results(self, outcome: Outcome) -> list[Result]:
        return [result for finished in self._finished for result in finished.results if result.outcome is outcome]

    def save(self, file: Path, revision: str) -> None:
        """Records every job's time and results. Jobs that did not run keep their last record."""
        records = load(file)
        for finished in self._finished:
            records[finished.job.name] = {
                "commit": revision,
                "seconds": round(finished.seconds, 2),
                "cpu_seconds": round(finished.cpu_seconds, 2),
                "tests": {result.test: result.outcome.value for result in finished.results},
            }
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(json.dumps(records, indent=1, sort_keys=True))

    def summary(self, note: str) -> str:
        slowest = sorted(self._finished, key=lambda finished: -finished.seconds)[:SLOWEST_SHOWN]
        lines = ["", "slowest:", *(f"  {timing(finished)}" for finished in slowest), *filter(None, [note])]
        lines += [f"skipped: {result.test}: {result.reason}" for result in self.results(Outcome.SKIPPED)]
        for finished in (finished for finished in self._finished if finished.has_failed):
            failed = (result for result in finished.results if result.outcome is Outcome.FAILED)
            lines += [f"failed: {result.test}{result.reason and f' ({result.reason})'}" for result in failed]
            lines.append(f"  reproduce: {self._reproduce(finished)}")
        if self.results(Outcome.FAILED):
            # A full disk fails tests in ways that look like anything else.
            for folder in (ROOT, tempfile.gettempdir()):
                if (free := shutil.disk_usage(folder).free) < FREE_BYTES_MIN:
                    lines.append(f"only {free >> 20} MiB are free in {folder}")
        cpu_seconds = sum(finished.cpu_seconds for finished in self._finished)
        lines.append(f"took {time.monotonic() - self._started:.0f} s, {cpu_seconds:.0f} s of CPU time")
        lines.append(self._counts())
        return "\n".join(lines)

    def _counts(self) -> str:
        return ", ".join(f"{len(self.results(outcome))} {outcome.value}" for outcome in Outcome)

    def _reproduce(self, finished: Finished) -> str:
        return f"{self._command} {shlex.quote(finished.job.name)}"


def commit() -> str:
    """The checkout's commit, with `-dirty` if it has changes."""
    describe = ["git", "describe", "--always", "--dirty", "--abbrev=12", "--exclude=*"]
    try:
        return subprocess.check_output(describe, cwd=ROOT, text=True, stderr=subprocess.DEVNULL).strip()
    except OSError, subprocess.CalledProcessError:
        return "unknown"


def timing(finished: Finished) -> str:
    return f"{finished.seconds:5.1f} s, {finished.cpu_seconds:5.1f} s CPU  {finished.job.name}"


def load(file: Path) -> dict[str, dict[str, object]]:
    """The records of earlier runs; none if the file is missing or damaged."""
    try:
        records = json.loads(file.read_text())
    except OSError, ValueError:
        return {}
    return records if isinstance(records, dict) else {}


def durations(file: Path) -> dict[str, float]:
    """How long each job took when it last ran."""
    recorded = ((name, record.get("seconds")) for name, record in load(file).items())
    return {name: seconds for name, seconds in recorded if isinstance(seconds, float)}
