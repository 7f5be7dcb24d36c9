"""Clients that use the cluster through its Service. Any failed operation or wrong value is an error.

workload.py write URL FILE     writes until standard input closes, and saves the acknowledged keys in FILE
workload.py verify URL FILE    reads those keys
"""

import json
import random
import select
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import quorate

CLIENTS = 3

# Written first, so that there is data to move.
INITIAL_KEYS = [f"initial {number}" for number in range(1000)]

# Allows for a busy machine. The workload does not repeat a failed operation.
TIMEOUT_SECONDS = 15
ATTEMPT_SECONDS = 5


def connect(url: str) -> quorate.Client:
    return quorate.connect(
        url, timeout=TIMEOUT_SECONDS, attempt_timeout=ATTEMPT_SECONDS, connect_timeout=ATTEMPT_SECONDS
    )


def write(url: str, client: int) -> list[str]:
    keys: list[str] = []
    slowest = 0.0
    with connect(url) as db:
        while not select.select([sys.stdin], [], [], 0.1)[0]:
            started, key = time.monotonic(), f"client {client} key {len(keys)}"
            db.put(key, key)
            keys.append(key)
            earlier = random.choice(keys)
            assert db.get(earlier).value == earlier.encode(), earlier
            slowest = max(slowest, time.monotonic() - started)
    assert keys
    print(f"client {client}: {len(keys)} writes and reads; the slowest pair took {slowest:.1f} s")
    return keys


def main() -> None:
    mode, url, file = sys.argv[1:]
    if mode == "write":
        with connect(url) as db:
            db.put_many({key: key for key in INITIAL_KEYS})
        print("started", flush=True)
        with ThreadPoolExecutor(CLIENTS) as pool:
            written = pool.map(lambda client: write(url, client), range(CLIENTS))
            Path(file).write_text(json.dumps(INITIAL_KEYS + [key for keys in written for key in keys]))
    else:
        keys = json.loads(Path(file).read_text())
        with connect(url) as db:
            values = [found and found.value for found in db.get_many(keys)]
        lost = [key for key, value in zip(keys, values, strict=True) if value != key.encode()]
        assert not lost, f"{len(lost)} of {len(keys)} keys are lost, such as {lost[:5]}"
        print(f"verified {len(keys)} keys")


main()
