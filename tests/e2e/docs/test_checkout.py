"""Races the manual's examples for a checkout and for a unique email address against themselves."""

from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from cluster import ROOT, Cluster

import quorate

pytestmark = pytest.mark.long

PAGE = ROOT / "docs/guides/transactions.md"
CLIENTS = 8


@pytest.fixture(scope="module")
def db() -> Iterator[quorate.Client]:
    with Cluster(3) as cluster, quorate.connect(cluster.endpoints, timeout=30) as client:
        yield client


def recipe(db: quorate.Client, heading: str) -> dict[str, Any]:
    names: dict[str, Any] = {"db": db, "quorate": quorate}
    exec(PAGE.read_text().split(f"# {heading}\n")[1].split("```")[1].removeprefix("python"), names)
    return names


def test_a_checkout_that_is_sent_twice_takes_all_of_its_stock_once_or_none(db: quorate.Client) -> None:
    names = recipe(db, "Transactions")
    names["stock"].put_many({"tea": "100", "cups": "10"})
    orders = [f"race-{number // 2}" for number in range(48)]
    with ThreadPoolExecutor(CLIENTS) as pool:
        results = list(pool.map(lambda order: names["check_out"](order, {"tea": 2, "cups": 1}), orders))
    assert results[::2] == results[1::2]
    assert Counter(results[::2]) == {"placed": 10, "sold out: cups": 14}
    assert [names["orders"].exists(order) for order in orders] == [result == "placed" for result in results]
    assert [names["stock"].get_value(name) for name in ("tea", "cups")] == [b"80", b"0"]


def test_each_address_belongs_to_the_one_account_that_has_it(db: quorate.Client) -> None:
    names = recipe(db, "Reading before writing")
    users = [f"racer-{number}" for number in range(5)]
    addresses = [f"{number}@example.net" for number in range(7)]
    with ThreadPoolExecutor(CLIENTS) as pool:
        results = Counter(pool.map(names["set_email"], users * 14, addresses * 10))
    assert results.keys() == {True, False}
    accounts = {(user, account["email"]) for user in users if (account := names["users"].get_value(user))}
    assert accounts == {(user.decode(), email) for email in addresses if (user := names["emails"].get_value(email))}
