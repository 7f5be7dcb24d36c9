"""Failover and sessions between real regions, and the clients of the previous release."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from cluster import ROOT, WAIT_SECONDS, binary
from region_clusters import Regions, wait_for, wait_for_replication
from workloads import STRONG, Load

import quorate

pytestmark = pytest.mark.long


def test_a_client_fails_over_and_back(world: Regions) -> None:
    eu, us = world.linked(STRONG, eu=1, us=1)
    db = us.connect(f"failover={eu.cluster.endpoints}&failover_after=1s&failback_after=1s", level="available")
    db.put("cart", "milk", level="each_quorum")
    context = db.get("cart").context
    with db.bucket("strong").lock("lock", ttl=600) as lock:
        us.kill()
        assert db.put("cart", "tea", context=context).receipt.region == "eu"
        lock.renew()
    with pytest.raises(quorate.UnavailableError, match="failover_quorum"):
        db.get("cart", level="quorum", timeout=2)
    us.revive()
    wait_for(lambda: db.get("cart"), lambda found: (found.receipt.region, found.values) == ("us", (b"tea",)))


def test_a_session_is_behind_in_another_region_until_its_writes_arrive(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=1)
    eu.db.put("cart", "old", level="each_quorum")
    us.kill()
    session = quorate.Session()
    eu.db.bucket("default", session=session).put("cart", "new")
    eu.kill()
    us.revive()
    resumed = us.db.bucket("default", session=quorate.Session(session.token))
    with pytest.raises(quorate.UnavailableError) as failure:
        resumed.get("cart", timeout=3)
    assert failure.value.code == "session_behind"
    eu.revive()
    wait_for_replication(eu)
    assert resumed.get_value("cart") == b"new"


def test_a_later_write_does_not_pass_for_a_sessions_sibling(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=1)
    eu.db.put("cart", "old", level="each_quorum")
    us.kill()
    session = quorate.Session()
    for carts in (eu.db, eu.db.bucket("default", session=session)):
        assert carts.put("cart", "mine", context=quorate.Context.EMPTY).context is None
    eu.kill()
    us.revive()
    us.db.put("cart", "later")
    with pytest.raises(quorate.UnavailableError) as failure:
        us.db.bucket("default", session=session).get("cart", timeout=3)
    assert failure.value.code == "session_behind"


def test_a_delete_wins_over_expire_in_another_region(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=1)
    for key in ("deleted", "kept"):
        eu.db.put(key, "value", level="each_quorum")
    us.kill()
    eu.db.delete("deleted")
    assert eu.db.expire("kept", 900)
    eu.kill()
    us.revive()
    assert all(us.db.expire(key, 800) for key in ("deleted", "kept"))
    eu.revive()
    for region in (eu, us):
        wait_for_replication(region)
    for region in (eu, us):
        wait_for(lambda db=region.db: db.get_value("deleted"), lambda value: value is None)
        assert region.db.expire("kept", 600)
    with eu.db.watch() as local, us.db.watch() as remote:
        eu.db.put("watched", "value", level="each_quorum")
        for ttl in (900, 600):
            assert eu.db.expire("watched", ttl)
            expires_at = eu.db.get("watched").expires_at
            for watch in (local, remote):
                assert next(change for change in watch if change.expires_at == expires_at).value == b"value"


def test_a_session_survives_reaped_keys_in_every_region(world: Regions) -> None:
    eu, us = world.linked(eu=3, us=1)
    session = quorate.Session()
    levels = ("one", "available", "quorum", "each_quorum")
    for level in levels:
        bucket = eu.db.bucket("default", session=session, level=level)
        bucket.put(f"expired-{level}", "old", ttl=1)
        for key in (f"deleted-{level}", f"rewritten-{level}"):
            bucket.put(key, "old")
            eu.db.delete(key, level="all")
    wait_for_replication(eu)
    eu.run("settings set reap.after 2s --force")
    wait_for(lambda: eu.metric("store_records") == us.metric("store_records") == 0)
    # The token has been abroad before it returns to eu.
    assert us.db.bucket("default", session=session).get("other") is None
    for level in levels:
        us.db.put(f"rewritten-{level}", "new", level="each_quorum")
        for region in (us, eu):
            bucket = region.db.bucket("default", session=quorate.Session(session.token))
            assert bucket.get(f"expired-{level}") is bucket.get(f"deleted-{level}") is None
            assert bucket.get_value(f"rewritten-{level}") == b"new"


def test_a_session_does_not_take_a_write_in_transit_for_reaped(world: Regions) -> None:
    eu, us = world.apart(400).linked(eu=1, us=1)
    wait_for_replication(eu)
    session = quorate.Session()
    here, there = (region.db.bucket("default", session=session) for region in (eu, us))
    here.put("slow", "v")
    assert there.get_value("slow") == b"v"
    with us.cut_off():
        here.put("stuck", "v")
        with pytest.raises(quorate.UnavailableError) as failure:
            there.get("stuck", timeout=4)
        assert failure.value.code == "session_behind"


def test_a_session_reads_its_writes_while_its_region_is_removed(world: Regions) -> None:
    eu, us = world.apart().linked(eu=1, us=1)
    db = us.connect(f"failover={eu.cluster.endpoints}", level="available")
    bucket, served_by = db.bucket("default", session=quorate.Session()), []
    bucket.put("count", "0")

    def count() -> None:
        [found] = bucket.get_many(["count"], return_errors=True)
        if isinstance(found, quorate.QuorateError):
            # The client may arrive before its last write does.
            assert (found.code, served_by[-1]) == ("session_behind", "us")
            return
        assert int(found.value) == len(served_by)
        served_by.append(bucket.put("count", str(len(served_by) + 1), context=found.context).receipt.region)

    with Load(count) as load:
        load.advance()
        eu.run("region remove us --yes")
        load.advance()
    assert (served_by[0], served_by[-1]) == ("us", "eu")


def test_released_clients_work_in_a_secondary_and_through_promotions(world: Regions) -> None:
    releases = Path(binary()).resolve().parents[1] / "releases"
    subprocess.run([ROOT / "tests/compat/build-releases", releases], check=True)
    eu, us = world.linked(eu=3, us=1)
    us.db.bucket("carts").put("under the lock", "0")
    us.run("bucket create strong --conflict-rule strong")
    command = [sys.executable, ROOT / "tests/compat/workload.py", "old", us.cluster.endpoints, ""]
    variables = os.environ | {"PYTHONPATH": str(releases / "560bcc03/python")}
    with subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as application:
        for successor in ("us", "eu"):
            assert application.stdout.readline()
            eu.run(f"region promote {successor}")
        application.communicate(timeout=WAIT_SECONDS)
    assert application.returncode == 0
