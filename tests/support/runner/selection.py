"""Which of the jobs a command line asks for: by name, by part and by crate."""

import argparse
import re
import zlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .job import ROOT, Job
from .plan import PARITY, Crate

# The table of clients is made from the results of the jobs with this word.
SCENARIOS = "scenarios"


@dataclass(frozen=True)
class Part:
    """One of `count` disjoint shares of the jobs. A job's name alone decides, so all machines agree."""

    number: int = 1
    count: int = 1

    @classmethod
    def parse(cls, text: str) -> Part:
        found = re.fullmatch(r"\s*(\d+)\s*/\s*(\d+)\s*", text)
        if not found or not 1 <= int(found[1]) <= int(found[2]):
            raise argparse.ArgumentTypeError(f"{text!r} is not a part; use 1/4 to 4/4, for example")
        return cls(int(found[1]), int(found[2]))

    def of(self, jobs: Iterable[Job]) -> list[Job]:
        def key(job: Job) -> int:
            return zlib.crc32((PARITY if SCENARIOS in job.name else job.name).encode())

        return [job for job in jobs if key(job) % self.count == self.number - 1]


def select(jobs: Iterable[Job], words: Sequence[str]) -> list[Job]:
    """The jobs whose name contains one of the words, or all without words."""
    every = list(jobs)
    if any(job.name == PARITY for job in every) and any(word in PARITY for word in words):
        words = [*words, SCENARIOS]
    return [job for job in every if not words or any(word in job.name for word in words)]


def find_crate(name: str, packages: Sequence[Mapping[str, Any]]) -> Crate | None:
    """Looks a package of `cargo metadata` up by its name, its folder, or its name without `quorate-`, in that order."""
    names = {package["name"].removeprefix("quorate-"): package for package in packages}
    names |= {str(Path(package["manifest_path"]).parent.relative_to(ROOT)): package for package in packages}
    names |= {package["name"]: package for package in packages}
    package = names.get(name.removeprefix("./").rstrip("/").replace("_", "-"))
    if package is None:
        return None
    starts_nodes = any(one["name"] == "quorate-tests" for one in [package, *package["dependencies"]])
    return Crate(package["name"], starts_nodes, [one["name"] for one in packages])
