"""Writes between distant zones: the zone's own copy counts, and each key still has one coordinator."""

from __future__ import annotations

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from urllib.request import ProxyHandler, Request, build_opener

import pytest
from cluster import WAIT_SECONDS
from distant_sites import SiteCluster, Sites

import quorate

KEYS = [f"k{number}" for number in range(24)]
SETTINGS = {"buckets.strong.conflict_rule": "strong"}


@contextmanager
def client(sites: Sites, cluster: SiteCluster, zone: str) -> Iterator[quorate.Client]:
    endpoints = cluster.endpoints_at(zone)
    with sites.inside(zone), quorate.connect(endpoints, zone=zone, timeout=WAIT_SECONDS, attempt_timeout=10) as db:
        db.put_many({f"{zone}-{key}": "connects to every node" for key in KEYS}, level="all")
        yield db


def test_blind_puts_from_two_zones_overwrite_each_other() -> None:
    # Europe acknowledges a put by itself, so the next put begins in America before the record arrives there.
    with (
        Sites(["eu", "us"], 80) as sites,
        SiteCluster(sites, {"eu": 2, "us": 1}) as cluster,
        client(sites, cluster, "eu") as eu,
        client(sites, cluster, "us") as us,
        ThreadPoolExecutor(4) as pool,
    ):

        def alternate(key: str) -> tuple[list[str], int]:
            eu.put(key, "first")
            answered = list(us.put(key, "second").receipt.answered)
            return answered, len(eu.lookup(key, level="all").siblings)

        results = list(pool.map(alternate, KEYS))
    # Two thirds would have siblings with a coordinator in each zone. A node that stalls for long can cause a few.
    assert sum(siblings != 1 for _, siblings in results) < len(KEYS) // 4, results
    assert any(answered in (["eu1", "us1"], ["eu2", "us1"]) for answered, _ in results), results


@pytest.mark.long
def test_the_first_put_of_a_new_client_enters_through_its_zone() -> None:
    with Sites(["eu", "us"], 80) as sites, SiteCluster(sites, {"eu": 2, "us": 1}) as cluster, sites.inside("us"):
        local = cluster.nodes[-1]
        for key in KEYS:
            with quorate.connect(local.address, zone="us", timeout=WAIT_SECONDS, attempt_timeout=10) as db:
                db.put(key, "v")
        with build_opener(ProxyHandler({})).open(f"{local.url}/metrics", timeout=WAIT_SECONDS) as response:
            metrics = response.read().decode()
    puts = sum(map(int, re.findall(r'^quorate_operations_total\{operation="put".*\} (\d+)', metrics, re.MULTILINE)))
    # The node coordinates only a third of the keys. If it stalls for long, a few puts may go elsewhere.
    assert puts > len(KEYS) * 3 // 4


@pytest.mark.long
def test_healthy_owners_are_not_bypassed_across_oceans() -> None:
    zones = ["eu", "us", "ap"]
    with (
        Sites(zones, 220) as sites,
        SiteCluster(sites, dict.fromkeys(zones, 2)) as cluster,
        client(sites, cluster, "eu") as db,
        ThreadPoolExecutor(4) as pool,
    ):
        fallbacks = list(pool.map(lambda key: db.put(key, "v").receipt.stand_ins, KEYS))
        # With timers that ignore distance, every put uses one. A node that stalls for long can cause a few.
        assert sum(fallbacks) < len(KEYS) // 2, fallbacks


@pytest.mark.long
def test_every_kind_of_write_is_applied_once_and_survives_the_loss_of_a_zone() -> None:
    zones = ["eu", "us", "ap"]
    with (
        Sites(zones, 80) as sites,
        SiteCluster(sites, dict.fromkeys(zones, 2), SETTINGS) as cluster,
        client(sites, cluster, "us") as us,
        client(sites, cluster, "eu") as eu,
        ThreadPoolExecutor(len(KEYS)) as pool,
    ):

        def write(key: str) -> None:
            assert [db.bucket("strong").increment(key) for db in (eu, us, eu)] == [1, 2, 3]
            with pytest.raises(quorate.QuorateError) as refused:
                us.bucket("strong").put(key, "taken", context=quorate.Context.ABSENT)
            assert refused.value.code == "conflict"
            request = Request(f"{cluster.nodes[0].url}/v1/buckets/default/keys/{key}", b"http", method="PUT")
            build_opener(ProxyHandler({})).open(request, timeout=WAIT_SECONDS).close()
            us.delete(key, level="quorum")
            replace(key, b"before")

        def replace(key: str, value: bytes) -> None:
            eu.put(key, value, context=us.lookup(key, level="quorum").context, level="quorum")
            assert [sibling.value for sibling in us.lookup(key, level="quorum").siblings] == [value]

        list(pool.map(write, KEYS))
        sites.cut("ap")
        list(pool.map(lambda key: eu.put(key, b"during", level="quorum"), KEYS))
        list(pool.map(lambda key: replace(key, b"after"), KEYS))
