"""Limits a node's memory, page cache included, with a cgroup of its own."""

import os
import re
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


def own_cgroup() -> Path:
    groups = Path("/proc/self/cgroup").read_text()
    if version_1 := re.search(r":memory:(.*)", groups):
        return Path(f"/sys/fs/cgroup/memory{version_1[1]}")
    return Path("/sys/fs/cgroup" + groups.rpartition("::")[2].strip())


@contextmanager
def limited(parent: Path, limit_bytes: int) -> Iterator[Path]:
    """Yields a new child of `parent` that has this limit and does not swap. Changes no other cgroup."""
    advice = "run as root, or pass a delegated cgroup that enables the memory controller with --cgroup"
    try:
        group = Path(tempfile.mkdtemp(prefix="quorate-size-", dir=parent))
    except OSError as error:
        raise SystemExit(f"cannot create a cgroup in {parent} ({error.strerror}): {advice}") from None
    try:
        limits = _existing(group, "memory.max", "memory.limit_in_bytes")
        if not limits:
            raise SystemExit(f"cannot limit memory below {parent}: {advice}")
        limits[0].write_text(str(limit_bytes))
        for swap in _existing(group, "memory.swap.max", "memory.swappiness"):
            swap.write_text("0")
        yield group
    finally:
        group.rmdir()


@contextmanager
def inherited(group: Path) -> Iterator[None]:
    """The processes that start in this block belong to the cgroup from their first allocation."""
    before = own_cgroup()
    (group / "cgroup.procs").write_text(str(os.getpid()))
    try:
        yield
    finally:
        (before / "cgroup.procs").write_text(str(os.getpid()))


def peak_bytes(group: Path) -> int:
    """Includes the page cache. Before Linux 5.19, cgroup v2 has only the current usage."""
    return int(_existing(group, "memory.peak", "memory.max_usage_in_bytes", "memory.current")[0].read_text())


def anonymous_bytes(group: Path) -> int:
    """The memory that the kernel cannot reclaim by evicting file pages."""
    return int(re.findall(r"^(?:anon|rss) (\d+)", (group / "memory.stat").read_text(), re.MULTILINE)[0])


def evict(folder: Path) -> None:
    """Drops a stopped node's files from the page cache. Pages that another cgroup has read would escape its limit."""
    for path in filter(Path.is_file, folder.rglob("*")):
        with path.open("rb") as file:
            os.fdatasync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _existing(group: Path, *names: str) -> list[Path]:
    return [group / name for name in names if (group / name).exists()]
