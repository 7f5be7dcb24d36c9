"""What is particular to Python in secondary indexes: codecs, and the types of arguments. The rest is a scenario."""

from __future__ import annotations

import dataclasses
import enum
import json
import math
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec
import pydantic
import pytest

import quorate
from quorate import IndexInfo, InvalidRequestError, codecs

NOON = datetime(2030, 1, 31, 12, tzinfo=UTC)


class Status(enum.Enum):
    PAID = "paid"
    UNPAID = "unpaid"


@dataclasses.dataclass
class Order:
    id: UUID
    status: Status
    total: Decimal
    at: datetime


class PydanticOrder(pydantic.BaseModel):
    id: UUID
    status: Status
    total: Decimal
    at: datetime


class MsgspecOrder(msgspec.Struct):
    id: UUID
    status: Status
    total: Decimal
    at: datetime


@pytest.mark.parametrize("kind", [Order, PydanticOrder, MsgspecOrder])
def test_a_query_converts_its_values_as_the_model_does(db: quorate.Client, kind: type[Any]) -> None:
    indexes = {"id": ["id"], "total": ["total"], "due": ["status", "at"]}
    orders = db.ensure_bucket(f"typed-{kind.__name__}", level="quorum", codec=codecs.model(kind), indexes=indexes)
    stored = [
        kind(id=UUID(int=n), status=Status.UNPAID, total=Decimal(f"{9 + n}.50"), at=NOON + timedelta(seconds=seconds))
        for n, seconds in enumerate([-1, 0.5, 1])
    ]
    orders.put_many({str(n): order for n, order in enumerate(stored)})

    def found(index: str, *equal: Any, **bounds: Any) -> list[Any]:
        return [item.value for item in orders.index(index).iterate(*equal, **bounds)]

    assert found("total", Decimal("10.50")) == found("id", UUID(int=1)) == [stored[1]]
    assert [found("due", Status.UNPAID, order.at) for order in stored] == [[order] for order in stored]
    assert found("due", Status.UNPAID, start=NOON) == stored[1:]
    assert found("due", Status.UNPAID, end=stored[2].at) == stored[:2]
    assert orders.index("due").count(Status.UNPAID, end=NOON) == 1
    with pytest.raises(TypeError, match="end: the model stores a Decimal as a string"):
        found("total", end=Decimal(10))
    with pytest.raises(TypeError, match=r"start: .* in UTC"):
        found("due", Status.UNPAID, start=NOON.astimezone(timezone(timedelta(hours=2))))


def test_a_decimal_is_a_number_in_json_and_unknown_in_another_codec(db: quorate.Client) -> None:
    class Own:
        stores_json = True

        def encode(self, value: object, /) -> str:
            return json.dumps(value, default=str)

        def decode(self, data: bytes, /) -> object:
            return json.loads(data)

    codec = codecs.json(numbers="decimal")
    shops = db.ensure_bucket("decimal-index", level="quorum", codec=codec, group_indexes={"price": ["total"]})
    assert shops.indexes() == [IndexInfo("price", ("total",), is_grouped=True, is_ready=True, progress=1)]
    shops.group("shop").put_many({"tea": {"total": Decimal("9.50")}, "pot": {"total": Decimal("10.50")}})
    cheap = shops.group("shop").index("price").list(end=Decimal(10)).items
    assert [(item.bucket, item.group, item.key) for item in cheap] == [(shops.name, b"shop", b"tea")]
    with pytest.raises(TypeError, match="equal: expected str, a number, bool or None, not datetime"):
        shops.group("shop").index("price").list(NOON)
    with pytest.raises(TypeError, match="equal: it is unknown how this codec stores a Decimal"):
        db.bucket(shops.name, codec=Own()).group("shop").index("price").list(Decimal("9.50"))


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
