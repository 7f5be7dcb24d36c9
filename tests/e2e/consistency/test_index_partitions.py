"""Index queries while edits race and the network is split. `indexes.rs` has kills and a join."""

import random
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event
from typing import Any

import pytest
from cluster import binary
from region_clusters import wait_for

import quorate
from quorate.testing import LocalCluster

STATUSES = ("paid", "sent", "unpaid")
RACING = [f"racing-{number}" for number in range(6)]
RESTING = [f"resting-{number:02}" for number in range(30)]

# Smaller than the results of one status, so that every query follows a cursor.
PAGE_SIZE = 7

type Orders = quorate.Bucket[Any]
type Entries = list[tuple[str, str]]


@contextmanager
def racing_edits(orders: Orders) -> Iterator[None]:
    is_over = Event()

    def edit() -> int:
        stored = 0
        while not is_over.wait(0.02):
            try:
                orders.put(random.choice(RACING), {"status": random.choice(STATUSES)}, timeout=1)
                stored += 1
            except quorate.QuorateError as error:
                if not (error.retryable or error.maybe_applied):
                    raise
        return stored

    with ThreadPoolExecutor() as pool:
        editors = [pool.submit(edit) for _ in range(3)]
        try:
            yield
        finally:
            is_over.set()
    assert all(editor.result() for editor in editors)


def scanned(orders: Orders, prefix: str) -> Entries:
    items = orders.scan(prefix=prefix, values=True)
    return sorted({(value["status"], item.key.decode()) for item in items for value in item.found.values})


def queried(orders: Orders, prefix: str, timeout: float | None = None) -> Entries:
    entries = []
    for status in STATUSES:
        for item in orders.index("status").iterate(status, page_size=PAGE_SIZE, timeout=timeout):
            assert {"status": status} in item.found.values
            entries.append((status, item.key.decode()))
    return [(status, key) for status, key in entries if key.startswith(prefix)]


def move_resting_keys(orders: Orders, turn: int) -> Entries:
    """Gives every resting key another status than in the turn before, and deletes one more key in each turn."""
    statuses = {key: STATUSES[(number + turn) % len(STATUSES)] for number, key in enumerate(RESTING[turn:], turn)}
    orders.put_many({key: {"status": status} for key, status in statuses.items()})
    orders.delete_many(RESTING[:turn])
    return sorted((status, key) for key, status in statuses.items())


@pytest.mark.parametrize("rule", [pytest.param("siblings", marks=pytest.mark.long), "strong"])
def test_a_query_agrees_with_a_scan_or_fails_while_the_network_is_split(rule: quorate.ConflictRule) -> None:
    with (
        LocalCluster(buckets={"orders": rule}, executable=binary()) as cluster,
        cluster.client(level="quorum", timeout=60) as db,
    ):
        orders = db.ensure_bucket("orders", codec=quorate.codecs.json, indexes={"status": ["status"]})
        expected = move_resting_keys(orders, 0)
        # At this level, the minority accepts edits too.
        level = None if rule == "strong" else "available"
        with racing_edits(db.bucket("orders", codec=quorate.codecs.json, level=level)):
            # The second majority includes the node that has missed the writes of the first.
            for turn, groups in enumerate(([[0], [1, 2]], [[2], [0, 1]]), 1):
                cluster.partition(groups, clients=1)
                assert queried(orders, "resting") == scanned(orders, "resting") == expected
                expected = move_resting_keys(orders, turn)
                assert queried(orders, "resting") == scanned(orders, "resting") == expected

                cluster.partition(groups, clients=0)
                with pytest.raises(quorate.UnavailableError, match="enough owners") as refusal:
                    queried(orders, "resting", timeout=2)
                assert refusal.value.retryable
            cluster.heal()
            assert queried(orders, "resting") == scanned(orders, "resting") == expected

        # Edits that only the minority has stored are still on their way to the other owners.
        wait_for(lambda: (queried(orders, ""), scanned(orders, "")), lambda both: both[0] == both[1])
