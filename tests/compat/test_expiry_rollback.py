"""The expiry index through an upgrade from a real build of release 0.3.0, a rollback, and another upgrade."""

import subprocess
import time
from pathlib import Path

import pytest
from cluster import Cluster, binary
from upgrades import Operator, until

import quorate

pytestmark = pytest.mark.long


def test_what_either_release_has_expired_or_deleted_is_reaped_by_the_other():
    releases = Path(binary()).resolve().parents[1] / "releases"
    subprocess.run([Path(__file__).with_name("build-releases"), releases], check=True)
    release = releases / "5880542b/quorate"
    with Cluster(1, program=release) as cluster, quorate.connect(cluster.endpoints, timeout=60) as db:
        operator, node = Operator(cluster), cluster.nodes[0]
        keys = [f"session {number}" for number in range(1000)]
        db.put_many(dict.fromkeys(keys, "tea"), ttl=86400)
        for program, stop in [(None, node.stop), (release, node.kill), (None, node.kill), (release, node.stop)]:
            db.put_many(dict.fromkeys(keys[:99], "tea"), ttl=1)
            db.delete(keys[99])
            del keys[:100]
            time.sleep(1.5)
            stop()
            builds = node.log().count("built the expiry index")
            node.program = program
            node.start()
            node.wait()
            if program is None:
                until("the index is built", lambda builds=builds: node.log().count("built the expiry index") > builds)
            assert operator.ask("reap", "--yes")["removed"] == 100
            assert operator.ask("bucket", "describe", "default")["keys"] == len(keys)
        assert "damaged" not in node.log()
        assert "hash trees" not in node.log()
