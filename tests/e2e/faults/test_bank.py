"""Transactions stay whole under faults, in the cluster and in every backup that is made meanwhile."""

import json
import os
import time
from pathlib import Path

import pytest
from bank import Bank
from cluster import FakeClock
from distant_sites import BridgedSites, SiteCluster, SiteNode
from region_clusters import Region, Regions, wait_for

ROUNDS = max(1, round(3 * float(os.environ.get("QUORATE_PROOF", "0.1"))))
HOUR = 3_600


def check_restored(location: Path, backup: str) -> None:
    with Regions() as world:
        restored = world.start("restored")
        restored.run(f"backup restore --backup {backup}", location)
        Bank(restored.db).check()


@pytest.mark.long
def test_kills_freezes_partitions_a_wrong_clock_and_a_join(tmp_path: Path) -> None:
    with BridgedSites(["a", "b", "c"]) as sites, Regions() as world:
        cluster = SiteCluster(sites, dict.fromkeys(sites.names, 1), {"cluster.version": 5})
        for node in cluster.nodes:
            node.clock = FakeClock(cluster.folder)
        ring = Region("ring", world.enter_context(cluster), world)
        # A short timeout for attempts, so that commits fail over and are repeated.
        bank, backups = Bank(ring.connect(attempt_timeout=0.5)), []

        def back_up() -> None:
            bank.wait_for_commits(2)
            backups.append(json.loads(ring.run("backup create --output json", tmp_path))["id"])

        bank.open()
        with bank.running(threads=6):
            for _ in range(ROUNDS):
                # One of them is the first owner of most keys.
                for node, site in zip(cluster.nodes[:3], sites.names, strict=True):
                    node.kill()
                    bank.wait_for_commits(2)
                    node.start()
                    back_up()
                    with node.frozen():
                        bank.wait_for_commits(2)
                    sites.cut(site)
                    if site == "a":
                        # The client is there too, and reaches only a minority.
                        time.sleep(2)
                    else:
                        back_up()
                    sites.heal()
                    assert node.clock
                    node.clock.offset = HOUR if site == "b" else -HOUR
                    back_up()
                    node.clock.offset = 0
            joiner = SiteNode("joiner", cluster.folder, None, sites, "a")
            joiner.settings["join.through"] = [cluster.nodes[0].address]
            joiner.start("--zone", "a")
            joiner.wait_for_log("staged to")
            plan = wait_for(lambda: json.loads(ring.run("ring plan --output json"))["plan"])
            cluster.nodes.append(joiner)
            ring.run(f"ring commit --epoch {plan['epoch']} --plan {plan['hash']}")
            back_up()
            ring.run("ring transfers --watch")
            back_up()
        print(bank.outcomes)
        bank.check()
    for backup in backups:
        check_restored(tmp_path, backup)


@pytest.mark.long
def test_commits_from_a_secondary_region_while_it_is_promoted() -> None:
    with Regions() as world:
        eu, us = world.linked(eu=1, us=1)
        bank = Bank(us.db)
        Bank(eu.db).open()
        wait_for(lambda: us.run("bucket list"), lambda listed: "customers" in listed)
        with bank.running():
            for successor in (us, eu):
                bank.wait_for_commits()
                successor.run(f"region promote {successor.name}")
            bank.wait_for_commits()
        Bank(eu.db).check()


@pytest.mark.long
def test_commits_at_each_quorum_stay_whole_when_the_primary_region_is_lost() -> None:
    with Regions() as world:
        eu, us = world.linked(eu=1, us=1)
        bank = Bank(eu.connect(level="each_quorum", timeout=2))
        bank.open()
        with bank.running():
            bank.wait_for_commits(10)
            eu.kill()
        us.run("region remove eu --allow-data-loss --yes")
        Bank(us.db).check()
