"""A job is one process. This module describes jobs and reads their results; `pool` runs them."""

import enum
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from xml.etree import ElementTree

ROOT = Path(__file__).resolve().parents[3]

# What a test prints when this machine can't run it (`skip` in tests/support/src/harness.rs).
SKIP_LINE = re.compile(r"^SKIPPED: (.*)$", re.MULTILINE)

# Stands for the path of the job's JUnit report in its command.
REPORT = "{report}"

# pytest's exit code when the marker expression has deselected every test of a file.
PYTEST_NO_TESTS = 5


class Lane(enum.Enum):
    """What a job competes for. Each lane has its own limit on concurrent jobs."""

    CLUSTER = "starts nodes or uses the disk, and mostly waits"
    CPU = "only computes, at a low priority"
    CARGO = "compiles into the target folder, which Cargo locks"


class Format(enum.Enum):
    """How a job reports its tests."""

    STEP = "no test: it only counts if it fails"
    EXIT_CODE = "one test"
    LIBTEST = "Rust's harness, which must report at least one test"
    JUNIT = "a report at REPORT"
    JUNIT_DESELECTING = "the same from pytest, which may have deselected every test of the file"


class Outcome(enum.Enum):
    PASSED = "passed"
    FAILED = "failed"
    SKIPPED = "skipped"


@dataclass(frozen=True)
class Job:
    name: str
    command: Sequence[str | Path]
    lane: Lane = Lane.CLUSTER
    format: Format = Format.EXIT_CODE
    folder: Path = ROOT
    environment: Mapping[str, str] = field(default_factory=dict)
    # Left to `tests/run --all`.
    is_long: bool = False
    # What this machine lacks for it. Such a job is not started, and counts as skipped.
    missing: str | None = None
    # How many of its lane's slots it takes.
    slots: int = 1


@dataclass(frozen=True)
class Result:
    """The outcome of one test."""

    test: str
    outcome: Outcome
    reason: str = ""


def results(job: Job, code: int, output: str, report: Path) -> list[Result]:
    """The tests of a job that has exited with `code`. Output never turns a failing exit code into a success."""
    if job.format in (Format.JUNIT, Format.JUNIT_DESELECTING):
        found = junit_results(job, report)
        if found == [] and code == PYTEST_NO_TESTS and job.format is Format.JUNIT_DESELECTING:
            return []
        if code != 0 and not any(result.outcome is Outcome.FAILED for result in found or []):
            return [*(found or []), Result(job.name, Outcome.FAILED, f"exit code {code}")]
        return found or [Result(job.name, Outcome.FAILED, "it reported no test")]
    if code != 0:
        return [Result(job.name, Outcome.FAILED, f"exit code {code}")]
    if reasons := SKIP_LINE.findall(output):
        return [Result(job.name, Outcome.SKIPPED, "; ".join(dict.fromkeys(reasons)))]
    if job.format is Format.LIBTEST and not re.search(r"^test result: ok\. [1-9]\d* passed", output, re.MULTILINE):
        return [Result(job.name, Outcome.FAILED, "it ran no test")]
    return [] if job.format is Format.STEP else [Result(job.name, Outcome.PASSED)]


def junit_results(job: Job, report: Path) -> list[Result] | None:
    """The test cases of a report, or None if the report is missing or incomplete."""
    try:
        cases = ElementTree.parse(report).iter("testcase")
    except OSError, ElementTree.ParseError:
        return None
    found = []
    for case in cases:
        test = f"{job.name}::{case.get('name')}"
        if case.find("failure") is not None or case.find("error") is not None:
            found.append(Result(test, Outcome.FAILED))
        elif (skipped := case.find("skipped")) is not None:
            found.append(Result(test, Outcome.SKIPPED, skipped.get("message", "")))
        else:
            found.append(Result(test, Outcome.PASSED))
    return found
