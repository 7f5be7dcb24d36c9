"""Writes archives whose bytes depend only on their contents and one timestamp."""

import gzip
import io
import tarfile
import time
import zipfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

# The default compression level of zlib.
DEFAULT_LEVEL = 6


@dataclass(frozen=True)
class Entry:
    """A file in an archive, or a directory if it has no data."""

    data: bytes | None
    mode: int = 0o644
    owner: int = 0


Tree = dict[str, Entry]


def file(path: Path) -> Entry:
    return Entry(path.read_bytes())


def executable(path: Path) -> Entry:
    return Entry(path.read_bytes(), 0o755)


def text(content: str) -> Entry:
    return Entry(content.encode())


def gzipped(entry: Entry) -> Entry:
    return Entry(gzip.compress(entry.data or b"", mtime=0))


def under(prefix: str, tree: Mapping[str, Entry]) -> Tree:
    return {f"{prefix}/{name}": entry for name, entry in tree.items()}


def with_parents(tree: Mapping[str, Entry]) -> Tree:
    """Adds the missing directories, and sorts each directory before its contents."""
    parents = {str(parent): Entry(None, 0o755) for name in tree for parent in PurePosixPath(name).parents[:-1]}
    return dict(sorted({**parents, **tree}.items()))


def write_tar_gz(path: Path, tree: Mapping[str, Entry], timestamp: int, level: int = DEFAULT_LEVEL) -> None:
    with (
        path.open("wb") as output,
        gzip.GzipFile("", "wb", compresslevel=level, fileobj=output, mtime=0) as compressed,
        tarfile.open(fileobj=compressed, mode="w") as archive,
    ):
        for name, entry in tree.items():
            info = tarfile.TarInfo(name)
            info.type = tarfile.DIRTYPE if entry.data is None else tarfile.REGTYPE
            info.mode, info.mtime, info.size = entry.mode, timestamp, len(entry.data or b"")
            info.uid = info.gid = entry.owner
            archive.addfile(info, io.BytesIO(entry.data or b""))


def write_zip(path: Path, tree: Mapping[str, Entry], timestamp: int, level: int = DEFAULT_LEVEL) -> None:
    # The format cannot represent dates before 1980.
    date = max(time.gmtime(timestamp)[:6], (1980, 1, 1, 0, 0, 0))
    with zipfile.ZipFile(path, "w") as archive:
        for name, entry in tree.items():
            info = zipfile.ZipInfo(name, date)
            info.external_attr = (0o100000 | entry.mode) << 16
            archive.writestr(info, entry.data or b"", zipfile.ZIP_DEFLATED, level)


def write_directory(root: Path, tree: Mapping[str, Entry]) -> None:
    for name, entry in with_parents(tree).items():
        if entry.data is None:
            (root / name).mkdir()
        else:
            (root / name).write_bytes(entry.data)
        (root / name).chmod(entry.mode)
