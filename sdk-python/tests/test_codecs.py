"""Codecs: what they store, what they refuse, and that every call of a bucket uses them."""

from __future__ import annotations

import enum
import json
import pickle
from collections.abc import Sequence
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any, Literal, NewType, assert_type, get_args
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

import quorate
from quorate import Bucket, Client, Context, DecodeError, Found, codecs

Sku = NewType("Sku", str)


class Size(enum.Enum):
    SMALL = "s"


@dataclass
class Product:
    price: int
    name: str = "thé"


@dataclass
class Offer:
    price: int
    until: date


@dataclass(frozen=True)
class Order:
    id: UUID
    at: datetime
    within: timedelta
    total: Decimal
    size: Size
    state: Literal["paid", "shipped"]
    lines: dict[Sku, list[Product | Offer]]
    by_day: dict[int, float]
    place: tuple[int, str]
    tags: frozenset[str]
    signature: bytes
    parent: Order | None = None
    notes: list[Any] = field(default_factory=list[Any])


@dataclass
class Gift(Product):
    pass


@dataclass
class Box[T]:
    item: T
    more: list[T] | None = None


@dataclass
class ProductBox(Box[Product]):
    pass


class PydanticProduct(pydantic.BaseModel):
    price: int
    title: str = pydantic.Field(default="thé", alias="name")


class MsgspecProduct(msgspec.Struct):
    price: int
    name: str = "thé"


@pytest.mark.parametrize("kind", [Product, PydanticProduct, MsgspecProduct])
def test_all_kinds_of_models_store_the_same_json(db: Client, key: str, kind: type[Any]) -> None:
    products = db.bucket("default", codec=codecs.model(kind), level="quorum")
    products.put(key, kind(price=420))
    assert db.get_value(key, level="quorum") == '{"name":"thé","price":420}'.encode()
    assert products.get_value(key) == kind(price=420)
    db.put(key, '{"price":1,"newer":true}', level="all")
    assert products.get_value(key) == kind(price=1)
    db.put(key, '{"price":"much"}', level="all")
    with pytest.raises(DecodeError, match="price"):
        products.get_value(key)
    with pytest.raises(TypeError, match="not dict"):
        products.put(key, {"price": 1})


def test_a_dataclass_comes_back_with_the_types_of_its_annotations() -> None:
    def order(parent: Order | None) -> Order:
        lines: dict[Sku, list[Product | Offer]] = {Sku("7"): [Product(1), Offer(2, date(2025, 3, 5))]}
        times = datetime(2025, 3, 5, tzinfo=UTC), timedelta(hours=1)
        return Order(
            UUID(int=1),
            *times,
            Decimal("4.20"),
            Size.SMALL,
            "paid",
            lines,
            {3: 0.5},
            (1, "a"),
            frozenset("ab"),
            b"\xff",
            parent,
            [None, {"a": 1}],
        )

    codec = codecs.model(Order)
    encoded = codec.encode(order(order(None)))
    assert isinstance(encoded, str)
    assert codec.decode(encoded.encode()) == order(order(None))
    wrong: list[tuple[str, object]] = [
        ("state", "lost"),
        ("place", [1]),
        ("size", "xl"),
        ("total", "?"),
        ("tags", "ab"),
    ]
    for name, value in wrong:
        with pytest.raises(ValueError, match=f"Order.{name}"):
            codec.decode(json.dumps({**json.loads(encoded), name: value}).encode())


@pytest.mark.parametrize(
    ("hint", "value", "stored"),
    [
        (Product | Offer, Offer(1, date(2025, 3, 5)), '{"price":1,"until":"2025-03-05"}'),
        (date | datetime, datetime(2025, 3, 5, tzinfo=UTC), '"2025-03-05T00:00:00+00:00"'),
        (timedelta, timedelta(hours=1), "3600.0"),
        (dict[tuple[int, int], bytes], {(1, 2): b"\xff"}, '{"[1,2]":"/w=="}'),
        (dict[bool, Size], {True: Size.SMALL}, '{"true":"s"}'),
        (frozenset[int], frozenset({9, 10}), "[10,9]"),
    ],
)
def test_the_stored_form_of_a_dataclass_never_changes(hint: Any, value: object, stored: str) -> None:
    """Stored values must stay readable, and `compare_and_set` compares their bytes."""
    kind: Any = make_dataclass("Holder", [("held", hint)])
    codec = codecs.model(kind)
    data = f'{{"held":{stored}}}'
    assert codec.decode(data.encode()) == kind(value)
    assert codec.encode(kind(value)) == data


def test_what_could_not_be_read_back_is_not_written(db: Client, key: str) -> None:
    anything: Any = "much"
    with pytest.raises(TypeError, match=r"Product\.price: expected int, not str"):
        db.bucket("default", codec=codecs.model(Product)).put(key, Product(anything))
    with pytest.raises(ValueError, match="JSON"):
        db.bucket("default", codec=codecs.json).put(key, float("nan"))
    with pytest.raises(TypeError, match="expected a dataclass"):
        codecs.model(int)
    no_codecs: list[Any] = ["json", Product, json]
    for codec in no_codecs:
        with pytest.raises(TypeError, match="codec: expected"):
            db.bucket("default", codec=codec)
    assert not db.exists(key, level="all")


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Product | Gift, Gift(1)),
        (list[Product], [Gift(1)]),
        (str | bytes, b"abc"),
        (Box[int], Box("a")),
        (Box, Box(Product(1))),
        (dict[str, Any], {"a": Decimal(1)}),
        (dict[int | str, int], {1: 1, "1": 2}),
        (float, 2**53 + 1),
    ],
)
def test_a_value_that_would_change_is_refused(hint: Any, value: object) -> None:
    kind: Any = make_dataclass("Holder", [("held", hint, field(compare=False))])
    with pytest.raises(TypeError, match=r"read back.*Holder\.held"):
        codecs.model(kind).encode(kind(value))


def test_pydantic_and_msgspec_values_that_would_change_are_refused() -> None:
    class Login(pydantic.BaseModel):
        password: pydantic.SecretStr | None = None
        cached: int = pydantic.Field(default=0, exclude=True)

    class Note(msgspec.Struct):
        body: Any

    assert codecs.model(Login).encode(Login(cached=1)) == '{"password":null}'
    with pytest.raises(TypeError, match=r"Login\.password"):
        codecs.model(Login).encode(Login(password=pydantic.SecretStr("masked in JSON")))
    with pytest.raises(TypeError, match=r"Note\.body: bytes would become str"):
        codecs.model(Note).encode(Note(b"abc"))


@pytest.mark.parametrize(
    ("hint", "value", "stored"),
    [
        (float, 1, 1),
        (Sequence[int], (1,), [1]),
        (Decimal, Decimal("NaN"), "NaN"),
        (datetime, datetime(2025, 10, 26, 2, 30, tzinfo=ZoneInfo("Europe/Oslo")), "2025-10-26T02:30:00+02:00"),
    ],
)
def test_equivalent_values_are_accepted(hint: Any, value: object, stored: object) -> None:
    kind: Any = make_dataclass("Holder", [("held", hint)], eq=False)
    assert codecs.model(kind).encode(kind(value)) == codecs.json.encode({"held": stored})


@pytest.mark.parametrize("kind", [Box[Product], ProductBox])
def test_generic_dataclasses_follow_their_arguments(kind: Any) -> None:
    codec, box = codecs.model(kind), kind(Product(1), [Product(2)])
    assert codec.decode(str(codec.encode(box)).encode()) == box
    with pytest.raises(ValueError, match="item: expected Product, not int"):
        codec.decode(b'{"item":1}')


def test_json_sorts_keys_as_strings() -> None:
    value = [{"a": 0.1, "9": "é", "10": 10**20}]
    assert codecs.json.encode(value) == '[{"10":100000000000000000000,"9":"é","a":0.1}]'


def test_an_undecodable_value_names_its_place_and_can_be_replaced(db: Client, key: str) -> None:
    db.put(key, b"\xff", level="all")
    texts = db.bucket("default", codec=codecs.text)
    found, raw = texts.get(key), db.get(key)
    assert found and raw
    for read in (lambda: found.value, lambda: raw.text, raw.json, lambda: texts.update(key, "".join)):
        with pytest.raises(DecodeError) as raised:
            read()
        assert isinstance(raised.value.__cause__, UnicodeDecodeError)
        error = pickle.loads(pickle.dumps(raised.value))
        assert (error.code, error.bucket, error.key, error.data) == ("decode", "default", key.encode(), b"\xff")
    texts.put(key, "[1]", context=found.context, level="all")
    fixed = db.get(key)
    assert fixed and (fixed.text, fixed.json()) == ("[1]", [1])


def test_batches_updates_resolvers_and_scans_use_the_codec(db: Client) -> None:
    def dearest(seen: list[Product]) -> Product:
        return max(seen, key=lambda product: product.price)

    products = db.bucket("coded", codec=codecs.model(Product), resolver=dearest, level="all")
    assert_type(products, Bucket[Product])
    products.put_many({"tea": Product(2)})
    products.put("tea", Product(1), context=Context.EMPTY)
    found, absent = products.get_many(["tea", "jam"])
    assert found and absent is None
    assert (found.values, found.value, found.json()["price"]) == ((Product(2), Product(1)), Product(2), 2)
    products.update("tea", lambda seen: Product(sum(product.price for product in seen)))
    assert [item.value.price for item in products.scan(values=True)] == [3]
    assert assert_type(products.get_value("jam", 0), Product | int) == 0
    with pytest.raises(quorate.InvalidRequestError):
        products.get_many(["tea", ""])

    states = db.bucket("strong", codec=codecs.json)
    states.put("coded", {"a": 1, "b": 2})
    states.compare_and_set("coded", {"b": 2, "a": 1}, None)
    assert states.get_value("coded", "absent") is None


def test_a_watch_continues_after_an_undecodable_value(db: Client) -> None:
    raw = db.bucket("coded-watch", level="all")
    with db.bucket("coded-watch", codec=codecs.json).watch() as watch:
        raw.put("key", "{")
        with pytest.raises(DecodeError):
            next(watch)
        raw.put("key", "[1]")
        assert next(watch).value == [1]
    assert list(watch) == []


def test_bare_types_mean_bytes(db: Client, key: str) -> None:
    bucket: Bucket = db.bucket("default", level="quorum")
    bucket.put(key, "text")
    found: Found | None = bucket.get(key)
    assert found and assert_type(found.value, bytes) == b"text"
    for generic in (Bucket[int], Found[int], quorate.Scanned[int], quorate.AsyncGroup[int], quorate.Page[int]):
        assert get_args(generic) == (int,)


def test_a_batch_keeps_keys_and_values_of_every_length_apart(db: Client, key: str) -> None:
    bucket = db.bucket("default", level="quorum")
    entries = {f"{key} {'k' * length}": bytes([length % 256]) * length for length in range(0, 700, 7)}
    stored = bucket.put_many(entries)
    found = bucket.get_many(entries)
    assert [each and each.value for each in found] == list(entries.values())
    # A node rejects the context of another key.
    bucket.put_many([(name, "new", each.context) for name, each in zip(entries, stored, strict=True)])
    assert [each and each.value for each in bucket.get_many(entries)] == [b"new"] * len(entries)
