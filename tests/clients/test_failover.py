"""Failover between linked regions, and never to another cluster."""

import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest
from cluster import WAIT_SECONDS, binary
from region_clusters import Regions, wait_for

import quorate
from quorate.testing import LocalCluster


def test_a_client_leaves_a_silent_region_and_returns_without_breaking_a_promise() -> None:
    with LocalCluster(1, regions=2, executable=binary()) as cluster, ThreadPoolExecutor() as pool:
        cluster.cut_off("us")
        other = cluster.region_endpoints("us")
        url = f"quorate://{cluster.endpoints}?timeout=2m&connect_timeout=10s"
        db = quorate.connect(url, failover=[other], failover_after=1, failback_after=0.5)
        daring = quorate.connect(f"{url}&failover={other}&failover_after=1s&failover_quorum=true")
        session = daring.bucket("default", session=quorate.Session())
        session.put("where", "home", level="quorum")
        watch = db.watch(prefix="watched")
        watch.start()
        token = watch.token

        with ExitStack() as outage:
            cluster.pause(*cluster.region_nodes("eu"))
            outage.callback(cluster.resume, *cluster.region_nodes("eu"))
            increment = pool.submit(db.counter("visits").add, 1)
            db.put("during", "the outage")
            assert db.get("during") is not None
            assert db.get("where") is None
            with pytest.raises(quorate.UnavailableError, match="twice") as unconfirmed:
                increment.result()
            assert unconfirmed.value.maybe_applied
            for at_quorum in (lambda: db.get("where", level="quorum"), lambda: list(db.scan(level="quorum"))):
                with pytest.raises(quorate.UnavailableError, match="failover_quorum"):
                    at_quorum()
            assert daring.get("where", level="quorum") is None
            for code, call in (
                ("session_behind", lambda: session.get("where")),
                ("compacted", lambda: next(watch)),
                ("compacted", lambda: db.watch(since=token).start()),
            ):
                with pytest.raises(quorate.QuorateError) as refused:
                    call()
                assert refused.value.code == code

        found, deadline = None, time.monotonic() + WAIT_SECONDS
        while found is None:
            assert time.monotonic() < deadline, "the client has not returned"
            time.sleep(0.05)
            with suppress(quorate.UnavailableError):
                found = db.get("where", level="quorum")
        db.close()
        daring.close()


def test_only_commands_on_keys_fail_over() -> None:
    with Regions() as regions:
        other = regions.linked(eu=1, us=1)[1].cluster
        url = f"quorate://127.0.0.1:1?failover={other.endpoints}&failover_quorum=on&timeout=1m&connect_timeout=10s"

        def run(*arguments: str) -> subprocess.CompletedProcess[str]:
            command = [binary(), *arguments, "--endpoints", url]
            return subprocess.run(command, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)

        assert run("kv", "put", "key", "value", "--level", "each_quorum").returncode == 0
        assert "no node could be reached" in run("ring", "show").stderr


def test_the_names_in_a_mapping_are_not_taken_for_addresses() -> None:
    with pytest.raises(TypeError, match="failover: expected a list"):
        quorate.connect("127.0.0.1:1", failover={"us": "127.0.0.1:2"}, lazy=True)


@pytest.mark.long
def test_a_client_returns_to_a_rebuilt_region_only_after_it_is_added_again() -> None:
    with Regions() as regions:
        eu, us = regions.linked(eu=1, us=1)
        db = us.connect(failover=[eu.cluster.endpoints], failover_after=1, failback_after=0.1, level="available")
        us.kill()
        eu.run("region remove us --allow-data-loss --yes")
        assert db.put("key", "value").receipt.region == "eu"
        shutil.rmtree(us.nodes[0].data)
        us.revive()
        for _ in range(20):
            time.sleep(0.1)
            assert db.put("key", "value").receipt.region == "eu"
        eu.add(us)
        wait_for(lambda: db.put("key", "value").receipt.region == "us")


@pytest.mark.long
def test_only_linked_rings_are_used_even_by_a_client_that_connected_before_the_link() -> None:
    with Regions() as regions:
        eu, us, unrelated = map(regions.start, ("eu", "us", "ap"))
        failover = [unrelated.cluster.endpoints, us.cluster.endpoints]
        early = eu.connect(failover=failover, failover_after=1, level="available")
        eu.add(us)
        us.db.put("where", "us")
        eu.kill()
        assert early.get("where") is not None
        assert eu.connect(failover=failover, level="available").get("where") is not None


@pytest.mark.long
def test_lists_scans_and_watches_leave_a_closed_region_but_not_at_quorum() -> None:
    with Regions() as regions:
        eu, us = regions.linked(eu=1, us=1)
        lister, scanner, watcher = (us.connect(failover=[eu.cluster.endpoints]) for _ in range(3))
        watch = watcher.watch()
        watch.start()
        eu.run("region remove us --yes")
        # The bucket is empty, so no read of a key can cause the move or the refusal.
        with pytest.raises(quorate.UnavailableError, match="failover_quorum"):
            lister.bucket("default").group("ann").list()
        with pytest.raises(quorate.UnavailableError, match="failover_quorum"):
            list(scanner.scan())
        assert list(scanner.scan(level="one")) == []
        with pytest.raises(quorate.QuorateError) as ended:
            next(watch)
        assert ended.value.code == "compacted"


@pytest.mark.long
def test_writes_at_each_quorum_fail_while_a_region_is_down_and_can_fall_back_to_quorum() -> None:
    with Regions() as regions:
        eu, us = regions.linked(eu=1, us=1)
        us.kill()
        assert "stored" not in eu.run("kv put key value --level each_quorum --timeout 2", code=None)
        bucket = eu.db.bucket("default", level="each_quorum")
        with pytest.raises((quorate.UnavailableError, quorate.TimeoutError)):
            bucket.put("key", "value", timeout=1)
        bucket.put("key", "value", level="quorum")
