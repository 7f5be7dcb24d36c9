"""Checks the data directories and backups of release 0.5.0. `directories.rs` runs it in the unpacked format-8.tar.zst.

The sample has what that release added: secondary indexes, a large group that is counted from its index, transactions,
and a full and an incremental backup that were taken beside transactions. Its three nodes were killed in the middle of
commits. `make_format_8.py` wrote it.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from cluster import Cluster
from sample import FACTS, connect, converge, node, run

ADDRESS = "127.0.0.1:26601"
ACCOUNTS, BALANCE = [f"account{number}" for number in range(20)], 1_000
# The longest user name does not fit into a key of LMDB.
USERS = ("ann", "bob", "é" * 300)
ORDERS = {
    f"order{at:03}": {"user": USERS[at % 3], "at": 150.5 - at, "tags": [at % 2 == 0, at % 7]} for at in range(300)
}
ITEMS = {f"item{at:03}": {"total": at * 7 % 400} for at in range(400)}
TICKETS = {f"ticket{at}": {"status": "closed" if at % 4 else "open"} for at in range(20)}


@contextmanager
def serving() -> Iterator[None]:
    with node("f1"), node("f2"), node("f3"):
        converge(lambda: run(ADDRESS, "status", ""))
        yield


def test_the_cluster_is_complete() -> None:
    with serving():
        check(ADDRESS)
        with connect(ADDRESS, "") as db:
            page = db.bucket("orders").index("mine").list("ann", after=FACTS["after_ten"], limit=1000)
            assert names(page.items) == orders_of("ann")[10:]
        assert run(ADDRESS, "backup create backup", "")["incremental"]


@pytest.mark.parametrize("backup", [0, 1], ids=["full", "increment"])
def test_a_backup_is_restored(backup: int) -> None:
    with Cluster(1) as cluster:
        run(cluster.endpoints, f"backup restore backup --backup {FACTS['backups'][backup]}", "")
        check(cluster.endpoints)


def check(address: str) -> None:
    with connect(address, "") as db:
        orders, tickets, accounts = db.bucket("orders"), db.bucket("tickets"), db.bucket("accounts")

        def check_ready() -> None:
            assert [index.is_ready for bucket in (orders, tickets) for index in bucket.indexes()] == [True] * 4

        converge(check_ready)
        for user in USERS:
            found = list(orders.index("mine").iterate(user))
            assert names(found) == orders_of(user)
            assert [json.loads(item.value) for item in found] == [ORDERS[key] for key in orders_of(user)]
        assert (orders.index("tags").count(True), orders.index("tags").count(0)) == (150, 43)
        shop = orders.group("shop")
        assert names(shop.index("price").iterate()) == sorted(ITEMS, key=lambda key: ITEMS[key]["total"])
        assert shop.count() == len(ITEMS)
        still_open = sorted(key for key, ticket in TICKETS.items() if ticket["status"] == "open")
        assert names(tickets.index("status").iterate("open")) == still_open

        # Each transfer is there wholly or not at all, and has released its keys.
        before = [int(found.value) for found in accounts.get_many(ACCOUNTS)]
        assert sum(before) == BALANCE * len(ACCOUNTS)
        assert set(before) != {BALANCE}
        txn = db.transaction()
        for account in ACCOUNTS:
            txn.increment(accounts, account, 1)
        txn.commit()
        assert [int(found.value) - 1 for found in accounts.get_many(ACCOUNTS)] == before


def names(items) -> list[str]:
    return [item.key.decode() for item in items]


def orders_of(user: str) -> list[str]:
    return sorted((key for key, order in ORDERS.items() if order["user"] == user), key=lambda key: ORDERS[key]["at"])
