"""The programs of the comparison: a node and the load generator."""

from __future__ import annotations

import os
import platform
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

import report
from cases import WorkerKind
from environment import existing, step, target_folder
from servers import ServerError

MANIFEST = Path(__file__).resolve().parent.parent / "Cargo.toml"

# A flush there costs nothing, so every figure of a put would be wrong.
IN_MEMORY = ("tmpfs", "ramfs")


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
    target, named = target_folder(), os.environ.get("QUORATE_BINARY")
    if build:
        if profile == "dist" and not named:
            step("dist build of a node", ["cargo", "build", "--profile", "dist", "--locked", "-p", "quorate-server"])
        options = ["--profile", "peers" if profile == "dist" else "dev", "--manifest-path", str(MANIFEST), "--target-dir", str(target)]
        step("load generator", ["cargo", "build", "--locked", *options])
    node = Path(named).absolute() if named else target / profile / "quorate"
    return Programs(existing(node), existing(target / ("peers" if profile == "dist" else profile) / "quorate-peers"))


def machine(scratch: Path) -> dict[str, object]:
    """Describes the machine, and refuses a data directory that is not on a disk."""
    file_system = report.printed(["stat", "--file-system", "--format", "%T", str(scratch)])
    if file_system in IN_MEMORY:
        raise ServerError(f"{scratch.parent} is in memory ({file_system}); name a folder on a disk with --directory")
    return {
        "processors": os.cpu_count(),
        "processor": report.processor_name(),
        "system": f"{platform.system()} {platform.release()}",
        "file_system": file_system,
        "load_before": os.getloadavg()[0],
    }
