"""A client keeps the cluster's time from its responses, so a change of its own clocks expires nothing early."""

import os
import signal
import subprocess
import sys
import time

from cluster import Cluster, FakeClock

HOUR = 3_600

# For each line of input, it prints whether a read has renewed a new key, and one that has most of its TTL left.
READER = """
import sys, quorate
db = quorate.connect(sys.argv[1], timeout=60)
def is_renewed(key, ttl):
    db.put(key, "v", ttl=ttl)
    before = db.get(key).expires_at
    db.get(key, renew=600)
    return db.get(key).expires_at > before
for _ in sys.stdin:
    print(is_renewed("due", 299), is_renewed("fresh", 500), flush=True)
"""


def test_renewals_follow_the_cluster_after_the_clocks_of_a_client_change() -> None:
    with Cluster(1) as cluster:
        clock = FakeClock(cluster.folder)
        clock.offset = HOUR
        with subprocess.Popen(
            [sys.executable, "-c", READER, cluster.endpoints],
            env=os.environ | {"LD_PRELOAD": clock.library},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as reader:

            def renewed() -> str:
                assert reader.stdin
                assert reader.stdout
                print(file=reader.stdin, flush=True)
                return reader.stdout.readline().strip()

            assert renewed() == "True False"
            # Like a slew, this moves the monotonic clock too.
            reader.send_signal(signal.SIGSTOP)
            time.sleep(2.1)
            clock.lose(2)
            reader.send_signal(signal.SIGCONT)
            assert renewed() == "True False"
            for offset in (0, -HOUR, HOUR):
                clock.offset = offset
                assert renewed() == "True False"
