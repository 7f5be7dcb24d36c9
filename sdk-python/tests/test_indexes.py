"""Secondary indexes, and the iterators over all pages."""

from __future__ import annotations

import dataclasses
import math
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

import pytest
from conftest import Run

import quorate
from quorate import IndexInfo, InvalidRequestError, codecs


def test_a_shop_finds_its_orders_with_asyncio(run: Run[None]) -> None:
    async def main(db: quorate.AsyncClient) -> None:
        now = 10_000.5
        indexes = {"mine": ["user", "at"], "due": ["status", "at"]}
        orders = await db.ensure_bucket("shop-orders", level="quorum", codec=codecs.json, indexes=indexes)
        await orders.put("old", {"user": "ann", "status": "unpaid", "at": 1})
        await orders.put("new", {"user": "ann", "status": "unpaid", "at": now})
        await orders.put("paid", {"user": "bob", "status": "paid", "at": 2})

        page = await orders.index("mine").list("ann", reverse=True, limit=20)
        assert [(item.key, item.value["at"]) for item in page.items] == [(b"new", now), (b"old", 1)]
        assert page.next is None
        assert await orders.index("due").count("unpaid", end=now - 3600) == 1
        assert [item.key async for item in orders.index("due").iterate(page_size=2)] == [b"paid", b"old", b"new"]

    run(main)


def test_an_index_of_existing_values_is_read_in_pages_and_dropped(db: quorate.Client) -> None:
    bucket = db.bucket("paged-index", level="quorum", codec=codecs.json)
    bucket.put_many({f"k{n}": {"owner": None, "n": n} for n in range(7)})
    bucket.put("owned", {"owner": "ann", "n": 3})
    db.ensure_bucket(bucket.name, indexes={"owner": ["owner", "n"]})
    assert bucket.indexes() == [IndexInfo("owner", ("owner", "n"), is_grouped=False, is_ready=True, progress=1)]

    index = bucket.index("owner")
    first = index.list(None, start=2, limit=3)
    second = index.list(None, start=2, limit=3, after=first.next)
    assert [[item.value["n"] for item in page.items] for page in (first, second)] == [[2, 3, 4], [5, 6]]
    assert [item.value["n"] for item in index.iterate(None, end=5, reverse=True, page_size=2)] == [4, 3, 2, 1, 0]
    assert index.count(None, Decimal("3.0")) == 1

    bucket.drop_index("owner")
    assert bucket.indexes() == []
    with pytest.raises(InvalidRequestError):
        index.list()


@dataclasses.dataclass
class Order:
    total: int


def test_a_group_index_covers_one_group_and_a_bucket_index_all(db: quorate.Client) -> None:
    shops = db.ensure_bucket(
        "shop-groups",
        level="quorum",
        codec=codecs.model(Order),
        indexes={"all": ["total"]},
        group_indexes={"price": ["total"]},
    )
    shop = shops.group("shop-7")
    shop.put_many({"a": Order(12), "b": Order(9), "c": Order(3)})
    shops.group("shop-8").put("d", Order(1))

    cheap = [(item.bucket, item.group, item.key, item.value) for item in shop.index("price").list(end=10).items]
    assert cheap == [(shops.name, b"shop-7", b"c", Order(3)), (shops.name, b"shop-7", b"b", Order(9))]
    everywhere = [(item.group, item.key) for item in shops.index("all").iterate(end=5)]
    assert everywhere == [(b"shop-8", b"d"), (b"shop-7", b"c")]
    assert [item.value.total for item in shop.iterate(values=True, reverse=True, page_size=2)] == [3, 9, 12]


def test_bad_input_is_refused(db: quorate.Client) -> None:
    with pytest.raises(TypeError, match="indexes need JSON"):
        db.ensure_bucket("bad-index", codec=codecs.text, indexes={"n": ["n"]})
    with pytest.raises(TypeError, match="a list of field names"):
        db.ensure_bucket("bad-index", indexes={"n": "name"})
    with pytest.raises(InvalidRequestError):
        db.ensure_bucket("bad-index", conflict_rule="strong", indexes={"n": []})
    assert "bad-index" not in [bucket.name for bucket in db.buckets()]
    assert db.bucket("bad-index").indexes() == []

    index = db.ensure_bucket("bad-index", indexes={"n": ["n"]}).index("n")
    not_scalars: list[Any] = [b"ann", ["ann"], {"n": 1}, datetime.now(UTC)]
    for value in not_scalars:
        with pytest.raises(TypeError, match="equal: expected str, a number, bool or None"):
            index.list(value)
    for number in (math.nan, math.inf, Decimal("NaN")):
        with pytest.raises(InvalidRequestError, match="end: JSON has no number"):
            index.count(end=number)
    with pytest.raises(InvalidRequestError):
        index.list(start=1, end="z")
    with pytest.raises(InvalidRequestError):
        index.list(after="foreign")
