"""The quick tier: the jobs that tests/quick.txt lists, on the unoptimized build of `cargo run`."""

import fnmatch
import functools
import re
import shlex
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from builder.binaries import WITHOUT_PYTHON

from .job import ROOT, Format, Job, Lane
from .plan import Plan
from .tools import lacks_curl

LIST = ROOT / "tests/quick.txt"

VARIABLE = re.compile(r"[A-Z_]+=")

# Only these are built. Unit tests compile their crate a second time, so most are left to the CI tier.
PROGRAMS = ("quorate", "quorate-sim", "quorate-stage")
TEST_PROGRAMS = ("clients", "compat", "e2e", "journal", "store")
BUILD = (
    *("cargo", "build", "--workspace", "--lib"),
    *(f"--exclude=quorate-{name}" for name in ("fuzz", "history", "proof", "repo", "scale", "snippets")),
    *(f"--bin={name}" for name in PROGRAMS),
    *(f"--test={name}" for name in TEST_PROGRAMS),
)
BUILD_UNIT_TESTS = (
    *("cargo", "test", "--no-run", "--lib"),
    *(f"--package=quorate-{name}" for name in ("dynamo", "store", "workspace-hack")),
)


class QuickPlan(Plan):
    def builds(self) -> Iterator[Job]:
        yield replace(self._cargo(BUILD, BUILD_UNIT_TESTS), environment=WITHOUT_PYTHON)
        yield from self._sdks("tools", "--tools")

    def tests(self) -> Iterator[Job]:
        yield self._clippy("--workspace")
        simulator = Job("quorate-sim", [self._built / "quorate-sim"])
        for job in listed(read_entries(), [*self._script_tests(), simulator, *self._rust_tests()]):
            yield replace(job, missing=lacks_curl()) if job.name.startswith("tests/e2e::http::") else job


@functools.cache
def read_entries() -> Sequence[str]:
    lines = (line.partition("#")[0].strip() for line in LIST.read_text().splitlines())
    return tuple(filter(None, lines))


def is_listed_whole(job: Job) -> bool:
    """Whether the quick tier runs all of this job. An entry with arguments runs only a part of it."""
    return any(fnmatch.fnmatchcase(job.name, entry) for entry in read_entries() if " " not in entry)


def listed(entries: Iterable[str], jobs: Sequence[Job]) -> Iterator[Job]:
    """The jobs that the entries name, in their order. A renamed test must not drop out of the tier unnoticed."""
    for entry in entries:
        pattern, *words = shlex.split(entry)
        matching = [job for job in jobs if fnmatch.fnmatchcase(job.name, pattern) and not job.is_long]
        if not matching:
            raise SystemExit(f"tests/run: {LIST.name} lists {pattern}, which matches no job")
        variables = dict(word.split("=", 1) for word in words if VARIABLE.match(word))
        arguments = [word for word in words if not VARIABLE.match(word)]
        for job in matching:
            yield replace(
                job,
                name=" ".join([job.name, *words]),
                # At a low priority, other programs on a busy laptop would starve it.
                lane=Lane.CLUSTER,
                command=[*job.command, *arguments],
                environment={**job.environment, **variables},
                format=Format.JUNIT if job.format is Format.JUNIT_DESELECTING else job.format,
            )
