"""The interpreter exits cleanly while a daemon thread is inside the native module."""

import subprocess
import sys

import pytest
from conftest import PATIENT, RUN_SECONDS

from quorate.testing import LocalCluster

PROGRAM = """
import asyncio, itertools, sys, threading, time, types, quorate

class SlowExit:
    # Gives the thread time to request the GIL during finalization.
    def __del__(self, sleep=time.sleep):
        sleep(0.2)

def spin(*_):
    while True:
        time.sleep(0.001)

async def read_forever():
    client = await quorate.connect_async(sys.argv[1], **{options})
    while True:
        await client.get("key")

sys.modules["slow_exit"] = SlowExit()
db = quorate.connect(sys.argv[1], **{options})
slow = db.bucket("exit", codec=types.SimpleNamespace(encode=spin, decode=spin))
db.bucket("exit").put(sys.argv[2], "value", level="all")
found = slow.get(sys.argv[2])
thread = threading.Thread(target=lambda: {work}, daemon=True)
thread.start()
thread.join(0.2)
assert thread.is_alive()
"""

WORK = {
    "watch": "list(db.watch())",
    "get": "[db.get('key') for _ in itertools.count()]",
    "asyncio": "asyncio.run(read_forever())",
    "encode": "slow.put('key', 1)",
    "decode": "found.value",
    "iterator": "db.get_many(map(spin, 'a'))",
}


@pytest.mark.parametrize("work", WORK)
def test_a_daemon_thread_does_not_crash_the_exit(cluster: LocalCluster, key: str, work: str) -> None:
    command = [sys.executable, "-c", PROGRAM.format(options=PATIENT, work=WORK[work]), cluster.endpoints, key]
    result = subprocess.run(command, capture_output=True, text=True, timeout=RUN_SECONDS, check=False)
    assert result.returncode == 0, result.stderr
