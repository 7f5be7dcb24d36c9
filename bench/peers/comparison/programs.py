"""The programs of the comparison: a node and the load generator."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from cases import WorkerKind
from environment import existing, step, target_folder

MANIFEST = Path(__file__).resolve().parent.parent / "Cargo.toml"


@dataclass(frozen=True)
class Programs:
    """Where they are."""

    quorate: Path
    load: Path

    def worker_command(self, worker: WorkerKind) -> list[str]:
        assert worker == "rust", f"this comparison has no worker for {worker}"
        return [str(self.load)]

    def worker_variables(self) -> dict[str, str]:
        return dict(os.environ)

    def worker_folder(self, worker: WorkerKind) -> Path:
        return self.load.parent


def prepare(*, build: bool, profile: Literal["dist", "debug"] = "dist") -> Programs:
    """Builds them; without `build`, uses the existing builds of this profile. The node for `debug` is the one that was built for tests."""
    nodes = target_folder()
    # A folder of its own: the load generator has other dependencies, for which shared ones would be built again and again.
    loads = nodes / "peers"
    if build:
        options = ["--profile", "dist"] if profile == "dist" else []
        if profile == "dist":
            step("dist build of a node", ["cargo", "build", *options, "--locked", "-p", "quorate-server"])
        manifest = ["--manifest-path", str(MANIFEST), "--target-dir", str(loads)]
        step("load generator", ["cargo", "build", *options, "--locked", *manifest])
    return Programs(existing(nodes / profile / "quorate"), existing(loads / profile / "quorate-peers"))
