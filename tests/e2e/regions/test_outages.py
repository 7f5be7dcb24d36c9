"""Regions converge after broken links, full queues and killed nodes."""

import os
import signal
import subprocess
import time

import pytest
from region_clusters import Regions, wait_for, wait_for_replication
from workloads import STRONG, Load, Shop, check_shops, fill, missing, watching

import quorate

pytestmark = pytest.mark.long

OUTAGE_SECONDS = 120 * float(os.environ.get("QUORATE_PROOF", "1"))


def test_no_local_operation_fails_while_a_region_is_cut_off_for_two_minutes(world: Regions) -> None:
    regions = eu, us, ap = world.apart().linked(STRONG, eu=3, us=3, ap=3)
    # Tombstones become due during the outage.
    eu.run("settings set reap.after 30s --force")
    # Each shop also deletes keys that another region wrote.
    stocks = [fill(region, 200, bucket="orders", level="each_quorum") for region in (us, ap, eu)]
    shops = [Shop(region.db, stock) for region, stock in zip(regions, stocks, strict=True)]
    with Load(*shops) as load, watching(eu.db.bucket("news").watch()) as news:
        load.advance()
        with ap.cut_off():
            end = time.monotonic() + OUTAGE_SECONDS
            ap.db.bucket("news").put("early", "v")
            with pytest.raises(quorate.QuorateError):
                ap.db.bucket("strong").get("key", timeout=2)
            with pytest.raises(quorate.QuorateError):
                eu.db.put("everywhere", "v", level="each_quorum", timeout=2)
            assert us.db.bucket("strong").get("key") is None
            while time.monotonic() < end:
                load.advance()
            assert not news
        wait_for(lambda: news == {b"early": b"v"})
        load.advance()
    check_shops(shops, *regions)
    assert eu.dump() == us.dump() == ap.dump()
    eu.run("reap --yes")
    check_shops(shops, *regions)


def test_writes_beyond_the_queue_arrive_by_sync(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=1)
    us.kill()
    batches = [fill(eu, 10, 1 << 20) for _ in range(7)]
    wait_for(lambda: eu.metric("region_dirty_partitions"))
    assert 0 < eu.metric("region_queue_bytes") <= 64 << 20
    us.revive()
    wait_for_replication(eu)
    assert sum(missing(us, batch) for batch in batches) == 0


def test_the_queue_of_a_coordinator_that_stays_dead_is_covered(world: Regions) -> None:
    eu, us = world.apart().linked(eu=3, us=1)
    with us.cut_off():
        values = fill(eu, 300)
        eu.nodes[0].kill()
    wait_for(lambda: missing(us, values) == 0)


def test_a_graceful_stop_empties_the_queue(world: Regions) -> None:
    eu, us = world.apart().linked(eu=1, us=1)
    values = fill(eu, 100, 10_000)
    eu.nodes[0].stop()
    assert missing(us, values) == 0


def test_each_node_may_die_as_the_gateway(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=3)
    shop = Shop(eu.connect(level="each_quorum"))
    with Load(shop) as load:
        for node in us.nodes:
            load.advance()
            node.kill()
            load.advance()
            us.revive()
            node.wait_for_peers(2)
    check_shops([shop], eu, us)


def test_each_node_may_hang_as_the_gateway(world: Regions) -> None:
    eu, us = world.linked(STRONG, eu=3, us=1)
    for number, node in enumerate(eu.nodes, 1):
        node.process.send_signal(signal.SIGSTOP)
        us.db.counter("sold").add(1, level="each_quorum")
        assert us.db.bucket("strong").increment("tickets") == number
        node.process.send_signal(signal.SIGCONT)
    assert eu.db.counter("sold").get() == eu.db.bucket("strong").increment("tickets", 0) == 3


def test_writes_that_only_one_survivor_has_reach_the_other(world: Regions) -> None:
    eu, us, ap = world.linked(eu=1, us=1, ap=1)
    ap.kill()
    values = fill(us, 50)
    wait_for(lambda: missing(eu, values) == 0)
    us.kill()
    ap.revive()
    wait_for(lambda: missing(ap, values) == 0)


@pytest.mark.parametrize("by_sync", [False, True])
def test_a_backlog_crosses_a_slow_link_without_retries(world: Regions, *, by_sync: bool) -> None:
    eu, us = world.apart().linked(eu=1, us=1)
    with eu.network():
        subprocess.run(
            ["tc", "-batch", "-"], input=b"qdisc add dev wan root tbf rate 2mbit burst 64k latency 1s", check=True
        )
    # A receiver that restarted would also pull what is still queued, so only the link fails.
    with us.cut_off():
        values = fill(eu, 100, 50_000)
        if by_sync:
            eu.kill()
            eu.revive()
    wait_for_replication(eu)
    assert missing(us, values) == 0
    assert us.received_bytes() / 5e6 < 1.5
