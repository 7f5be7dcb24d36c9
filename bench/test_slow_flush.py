"""`bench/slow-flush` delays every kind of flush, also in child processes, and nothing else."""

import subprocess
import sys
from pathlib import Path

import pytest

SLOW_FLUSH = Path(__file__).with_name("slow-flush")
OPEN = "import mmap, os, sys; file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT); os.ftruncate(file, 4096)"
FLUSHES = [
    "os.fsync(file)",
    "os.fdatasync(file)",
    "mmap.mmap(file, 4096).flush()",
    # A write with `RWF_DSYNC`. A Python that was built for old C libraries has no flags in `os.pwritev`.
    "from ctypes import *; CDLL(None).pwritev2(file, (c_size_t * 2)(id(file), 1), 1, c_long(0), 2)",
    "os.pwrite(os.open(sys.argv[1], os.O_WRONLY | os.O_DSYNC), b'x', 0)",
]


def run(delay_ms, code, folder):
    # The shell stays as the parent, because it has another command to run.
    command = [SLOW_FLUSH, str(delay_ms), "sh", "-c", '"$@" && true', "sh", sys.executable, "-c", f"{OPEN}; {code}"]
    ran = subprocess.run([*command, folder / "file"], capture_output=True, text=True, timeout=50, check=False)
    if "cannot intercept" in ran.stderr:
        pytest.skip(ran.stderr)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout


@pytest.mark.parametrize("flush", FLUSHES)
def test_a_flush_takes_at_least_the_delay(flush, tmp_path):
    timed = f"import time; began = time.monotonic(); {flush}; print(time.monotonic() - began)"
    assert float(run(200, timed, tmp_path)) >= 0.2


def test_other_writes_do_not_wait_for_a_delay_beyond_the_timeout(tmp_path):
    run(60_000, "os.pwrite(file, b'a', 0); os.pwritev(file, [b'b'], 1); os.pwrite(file, b'c' * 4094, 2)", tmp_path)
    assert (tmp_path / "file").read_bytes() == b"ab" + b"c" * 4094
