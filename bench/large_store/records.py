"""Generates, loads and verifies records.

Records are loaded as the very lines that a dump prints, apart from its marks of completeness. A count and a sum of
checksums therefore verify every replica, in any order and without parsing."""

import subprocess
from array import array
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from hashlib import md5
from pathlib import Path
from zlib import crc32

from .nodes import Cluster

REPLICAS = 3
VALUE_BYTES = 100

# The bucket that is loaded first, and only read afterward.
LOADED = "bench"

# The bucket that `quorate bench` writes. Its keys are random, so its replicas can only be compared with each other.
WRITTEN = "puts"


@dataclass
class Digest:
    count: int = 0
    checksum: int = 0

    def add(self, lines: list[bytes]) -> None:
        self.count += len(lines)
        self.checksum += sum(map(crc32, lines))


def generate(
    bucket: str, count: int, expires: float | None = None, value_bytes: int = VALUE_BYTES
) -> Iterator[list[bytes]]:
    """Batches of lines with the keys of `quorate bench`, in about the order of the ring. In random order, every
    checkpoint of a large load would rewrite most of the store."""
    batches = [array("I") for _ in range(min(1024, count // 1000 + 1))]
    name = bucket.encode() + b"\0%016x"
    for number in range(count):
        batches[int.from_bytes(md5(name % number).digest()[:2]) * len(batches) >> 16].append(number)
    expiry = f',"expires_unix_ms":{int(expires * 1000)}' if expires else ""
    line = f'{{"bucket":"{bucket}","key":"%016x","value":"%0{value_bytes}d"{expiry}}}\n'.encode()
    return ([line % (number, number) for number in batch] for batch in batches)


def load(cluster: Cluster, batches: Iterable[list[bytes]], digest: Digest, level: str = "all") -> None:
    """Writes new keys, and adds them to `digest`."""
    arguments = ["kv", "load", "-", "--blind", f"--level={level}"]
    loader = cluster.spawn(*arguments, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
    assert loader.stdin
    # If the loader fails, its exit code is reported below.
    with suppress(BrokenPipeError), loader.stdin:
        for lines in batches:
            digest.add(lines)
            loader.stdin.write(b"".join(lines))
    cluster.finish(loader)


def verify(binary: str, directories: list[Path], expected: Digest) -> int:
    """Reads all replicas from the directories of stopped nodes, and counts them. Exits if any is missing or wrong."""
    with ProcessPoolExecutor(len(directories)) as pool:
        dumps = list(pool.map(partial(_dump, binary), directories))
    found = Digest(sum(digest.count for digest, _ in dumps), sum(digest.checksum for digest, _ in dumps))
    if found != Digest(REPLICAS * expected.count, REPLICAS * expected.checksum):
        raise SystemExit(f"verification failed: found {found}, expected {REPLICAS} times {expected}")
    written = Counter(line for _, lines in dumps for line in lines)
    if differing := [line for line, copies in written.items() if copies != REPLICAS]:
        raise SystemExit(f"verification failed: {len(differing)} values lack replicas, such as {differing[0]!r}")
    return found.count + written.total()


def _dump(binary: str, directory: Path) -> tuple[Digest, list[bytes]]:
    """The digest of a node's loaded records, and the lines of the bucket `WRITTEN`."""
    digest, written, prefix = Digest(), [], f'{{"bucket":"{WRITTEN}"'.encode()
    with subprocess.Popen([binary, "kv", "dump", f"--data={directory}"], stdout=subprocess.PIPE) as dump:
        assert dump.stdout
        while marked := dump.stdout.readlines(1 << 20):
            lines = [line.translate(None, b" \t") for line in marked]
            digest.add(lines)
            written += [line for line in lines if line.startswith(prefix)]
    if dump.returncode != 0:
        raise SystemExit(f"verification failed: the dump of {directory} exited with {dump.returncode}")
    return Digest(digest.count - len(written), digest.checksum - sum(map(crc32, written))), written
