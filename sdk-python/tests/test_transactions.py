"""What is particular to Python in transactions: codecs, errors and arguments. The rest is a scenario."""

from __future__ import annotations

import asyncio
import os
import pickle
from collections.abc import Callable
from typing import Any

import pytest

import quorate
from quorate import ConditionError, InvalidRequestError, codecs
from quorate.testing import LocalCluster


def test_concurrent_buyers_get_exactly_the_stock(run: Callable[..., Any], key: str) -> None:
    async def main(db: quorate.AsyncClient) -> None:
        orders = db.bucket("strong", codec=codecs.json).group(f"{key} orders")
        stock = db.bucket("strong").group(f"{key} stock")
        await stock.put_many({"tea": "10", "pot": "100"})

        async def buy(order_id: str) -> object:
            cart = {"pot": 1, "tea": 2}
            txn = db.transaction(idempotency_key=order_id).put(orders, order_id, cart, if_absent=True)
            for item, count in cart.items():
                txn.increment(stock, item, -count, minimum=0)
            try:
                await txn.commit()
            except ConditionError as error:
                return error.key
            return "bought"

        for _ in range(2):
            outcomes = await asyncio.gather(*(buy(f"{key}/{buyer}") for buyer in range(12)))
            assert (outcomes.count("bought"), outcomes.count("tea")) == (5, 7)
            assert (await stock.get_value("tea"), await stock.get_value("pot")) == (b"0", b"95")
            assert await orders.count() == 5

    run(main)


def test_more_increments_than_can_share_a_key_wait_their_turn(run: Callable[..., Any], key: str) -> None:
    async def main(db: quorate.AsyncClient) -> None:
        stock = db.bucket("strong")
        await stock.put(key, "150")
        commits = (db.transaction().increment(stock, key, -1, minimum=0).commit(timeout=60) for _ in range(200))
        outcomes = await asyncio.gather(*commits, return_exceptions=True)
        assert [type(outcome) for outcome in outcomes if outcome is not None] == [ConditionError] * 50
        assert await stock.get_value(key) == b"0"

    run(main)


def test_a_value_is_encoded_when_it_is_added_and_gets_the_ttl_of_its_bucket(db: quorate.Client, key: str) -> None:
    lists, value = db.bucket("strong", codec=codecs.json, ttl=600), [1]
    transaction = db.transaction().put(lists, key, value).put(lists, f"{key} null", None)
    value.append(2)
    transaction.commit()
    found = lists.get(key)
    assert found is not None and found.value == [1] and found.expires_at is not None
    assert lists.get_value(f"{key} null", "missing") is None


def test_committing_again_repeats_a_transaction_unless_it_has_an_idempotency_key(db: quorate.Client, key: str) -> None:
    strong = db.bucket("strong")
    for transaction in (db.transaction(), db.transaction(idempotency_key=key)):
        assert transaction.increment(strong, key) is transaction
        transaction.commit()
        transaction.commit()
    assert strong.get_value(key) == b"3"


def test_a_repeat_reports_the_first_outcome_when_the_transaction_no_longer_fits(db: quorate.Client, key: str) -> None:
    bucket = db.ensure_bucket("txn-quota", conflict_rule="strong", codec=codecs.json, max_bytes="100KB")

    def order(idempotency_key: str, key: str, value: object) -> quorate.Transaction:
        return db.transaction(idempotency_key=idempotency_key).put(bucket, key, value, if_absent=True)

    tags = {"tags": list(range(300))}
    order(f"{key} first", "order", tags).commit()
    with pytest.raises(ConditionError):
        order(f"{key} second", "order", tags).commit()
    db.ensure_bucket("txn-quota", codec=codecs.json, indexes={"tags": ["tags"]})
    with pytest.raises(quorate.QuorateError) as full:
        for filler in range(1000):
            order(f"{key} {filler}", str(filler), os.urandom(10_000).hex()).commit()
    assert full.value.code == "storage_full"

    order(f"{key} first", "order", tags).commit()
    with pytest.raises(ConditionError):
        order(f"{key} second", "order", tags).commit()
    with pytest.raises(quorate.QuorateError) as refused:
        order(f"{key} third", "another", tags).commit()
    assert not refused.value.maybe_applied and not bucket.exists("another")


def test_a_false_condition_names_its_action(db: quorate.Client, key: str) -> None:
    group = db.bucket("strong").group(key)
    group.put("taken", "v")
    for passed in ("taken", b"taken"):
        with pytest.raises(quorate.ConflictError, match=r'key "taken" in group .* of bucket strong') as caught:
            db.transaction().delete(group, "other").check(group, passed, absent=True).commit()
        error = pickle.loads(pickle.dumps(caught.value))
        assert isinstance(error, ConditionError)
        assert (error.index, error.bucket, error.group, error.key) == (1, "strong", key.encode(), passed)


def test_bad_input_is_refused_before_anything_is_sent(db: quorate.Client, cluster: LocalCluster, key: str) -> None:
    strong = db.bucket("strong")
    transaction: Any = db.transaction()
    mistakes: dict[str, Callable[[], object]] = {
        "bucket": lambda: transaction.delete("strong", key),
        "key": lambda: transaction.delete(strong, 7),
        "value": lambda: transaction.put(strong, key, {}),
        "by": lambda: transaction.increment(strong, key, 1.5),
        "context": lambda: transaction.check(strong, key, context=b"bytes"),
    }
    for name, mistake in mistakes.items():
        with pytest.raises(TypeError, match=f"^{name}: expected"):
            mistake()
    with pytest.raises(InvalidRequestError, match="at least one action"):
        transaction.commit()
    with pytest.raises(InvalidRequestError, match="quorum or each_quorum"):
        transaction.put(strong, key, "v").commit(level="one")
    with pytest.raises(InvalidRequestError, match="a check needs a condition"):
        db.transaction().check(strong, key).commit()
    with quorate.connect(cluster.endpoints, lazy=True) as other, pytest.raises(InvalidRequestError, match="another"):
        other.transaction().put(strong, key, "v").commit()
    assert not strong.exists(key)
