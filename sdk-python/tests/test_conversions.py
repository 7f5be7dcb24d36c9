"""No key or value is converted silently, and an update changes only what its function changes."""

from __future__ import annotations

import array
import builtins
import ctypes
import dataclasses
import json
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from typing import TYPE_CHECKING, Any

import msgspec
import pydantic
import pytest

import quorate
from quorate import Client, Context, DecodeError, codecs, resolvers

if TYPE_CHECKING:
    from collections.abc import Callable

    from conftest import Run

LONG = "1234.123456789012345678"

NOT_BYTES: list[Any] = [
    array.array("i", [1, 2]),
    array.array("B", [1, 2]),
    ctypes.c_int64(7),
    ctypes.create_string_buffer(b"a"),
    (ctypes.py_object * 1)(),
    memoryview(array.array("i", [1, 2])),
    memoryview(array.array("i", [1, 2])).cast("B"),
    memoryview(b"abcd").cast("i"),
    memoryview(b"abcd").cast("B", (2, 2)),
    memoryview(b"abcd")[::2],
]

MODELS: list[Callable[[Any], Any]] = [
    lambda hint: dataclasses.make_dataclass("Account", [("balance", hint)]),
    lambda hint: pydantic.create_model("Account", balance=(hint, ...)),
    lambda hint: msgspec.defstruct("Account", [("balance", hint)]),
]


class Unchanged:
    def encode(self, value: Any) -> Any:
        return value

    def decode(self, data: bytes) -> Any:
        return data


@dataclass
class Line:
    sku: str
    count: int


@dataclass
class Cart:
    lines: list[Line]
    saved: dict[str, Line]
    at: datetime


class PydanticLine(pydantic.BaseModel):
    sku: str
    count: int


class PydanticCart(pydantic.BaseModel):
    lines: list[PydanticLine]
    saved: dict[str, PydanticLine]
    at: datetime


class MsgspecLine(msgspec.Struct):
    sku: str
    count: int


class MsgspecCart(msgspec.Struct):
    lines: list[MsgspecLine]
    saved: dict[str, MsgspecLine]
    at: datetime


@pytest.mark.parametrize("wrong", NOT_BYTES)
def test_memory_that_is_not_bytes_is_refused_everywhere(db: Client, key: str, wrong: Any) -> None:
    bucket = db.bucket("default")
    calls: list[Callable[[], object]] = [
        lambda: bucket.get(wrong),
        lambda: bucket.put(key, wrong),
        lambda: bucket.put_many([(key, wrong)]),
        lambda: bucket.update(key, lambda _: wrong),
        lambda: bucket.set(key).add(wrong),
        lambda: bucket.map(key).put(wrong, 1),
        lambda: bucket.group(wrong),
        lambda: bucket.group("g").list(start=wrong),
        lambda: list(bucket.scan(prefix=wrong)),
        lambda: db.bucket("default", codec=Unchanged()).put(key, wrong),
    ]
    for call in calls:
        with pytest.raises(TypeError, match="tobytes"):
            call()
    assert not db.exists(key, level="all")


def test_a_boolean_is_no_amount_and_no_time(db: Client, key: str) -> None:
    with pytest.raises(TypeError, match="by: expected an integer, not bool"):
        db.counter(key).add(True)
    with pytest.raises(TypeError, match="ttl: expected a number of seconds"):
        db.put(key, "value", ttl=True)


@pytest.mark.parametrize("value", [{1: 2}, [{"a": {None: 1}}], {True: 1}, Decimal("0.1"), {1, 2}, b"bytes"])
def test_json_refuses_what_would_come_back_changed(value: object) -> None:
    with pytest.raises(TypeError, match="value: "):
        codecs.json.encode(value)


def test_json_checks_the_keys_of_a_frozendict_too() -> None:
    frozen = getattr(builtins, "frozendict", dict)
    for value in (frozen({1: 2}), frozen(inner={None: 1})):
        with pytest.raises(TypeError, match="read back as a string"):
            codecs.json.encode(value)


def test_ordinary_floats_are_read_as_floats() -> None:
    data = b"[0.1,1e-7,1.50,1E+2,0.30000000000000004,5e-324,1.7976931348623157e308,1.000000000000000000,-0.0,0e999]"
    assert codecs.json.decode(data) == json.loads(data)


@pytest.mark.parametrize("number", [LONG, "9007199254740993.0", "1e400", "1e-400"])
def test_a_number_that_a_float_would_round_needs_a_choice(number: str) -> None:
    with pytest.raises(ValueError, match="numbers='decimal'"):
        codecs.json.decode(number.encode())
    exact = codecs.json(numbers="decimal")
    assert exact.decode(number.encode()) == Decimal(number)
    assert exact.encode({"a": [Decimal(number)]}) == f'{{"a":[{Decimal(number)}]}}'


def test_an_update_keeps_long_numbers_or_raises(db: Client, key: str) -> None:
    db.put(key, f'{{"balance":{LONG},"visits":0}}', level="all")
    with pytest.raises(DecodeError, match=LONG):
        db.bucket("default", codec=codecs.json).update(key, lambda old: {**old[0], "visits": 1})
    rounding = db.bucket("default", codec=codecs.json(numbers="float"), level="all")
    assert rounding.get_value(key) == {"balance": float(LONG), "visits": 0}
    rounding.update(key, lambda old: {**old[0], "visits": 2})
    exact = db.bucket("default", codec=codecs.json(numbers="decimal"), level="all")
    exact.update(key, lambda old: {**old[0], "balance": old[0]["balance"] + 1})
    assert db.get_value(key, level="all") == b'{"balance":1235.123456789012345678,"visits":2}'


@pytest.mark.parametrize("number", [LONG, "12345678901234567890123.5"])
@pytest.mark.parametrize("hint", [float, Decimal, Any])
@pytest.mark.parametrize("define", MODELS)
def test_a_model_reads_a_long_number_exactly_or_raises(define: Callable[[Any], Any], hint: Any, number: str) -> None:
    kind, data = define(hint), f'{{"balance":{number}}}'.encode()
    try:
        outcome = str(codecs.model(kind).decode(data).balance)
    except ValueError as error:
        outcome = str(error)
    assert outcome == number or f"would round the number {number}" in outcome
    assert float(codecs.model(kind, numbers="float").decode(data).balance) == float(number)
    assert float(codecs.model(kind).decode(f'{{"balance":0.1,"newer":{number}}}'.encode()).balance) == 0.1


def test_maps_and_the_union_resolver_keep_long_numbers(db: Client, key: str) -> None:
    fields = db.bucket("default", level="all").map(key)
    fields.put("a", [Decimal(LONG), 0.1])
    assert fields.get() == {"a": [Decimal(LONG), 0.1]}
    assert resolvers.union_of_json_sets([f"[{LONG}]".encode(), f"[{LONG}9]".encode()]) == f"[{LONG},{LONG}9]".encode()
    with pytest.raises(TypeError, match="expected JSON arrays"):
        resolvers.union_of_json_sets([b'{"a":1}'])


@pytest.mark.parametrize("kind", [Cart, PydanticCart, MsgspecCart])
def test_an_update_keeps_the_fields_that_a_model_does_not_know(db: Client, key: str, kind: type[Any]) -> None:
    jam, tea = '{"count":1,"gift":true,"sku":"jam"}', '{"count":%d,"gift":false,"sku":"tea"}'
    cart = '{"at":"2025-03-05T10:00:00.123456789Z","lines":[%s],"saved":{%s},"total":' + LONG + "}"
    db.put(key, cart % (f"{tea % 1},{jam}", ""), level="all")
    carts = db.bucket("default", codec=codecs.model(kind), level="all")

    def change(old: list[Any]) -> Any:
        old[0].lines[0].count += 1
        old[0].saved["later"] = old[0].lines.pop()
        return old[0]

    def rename(old: list[Any]) -> Any:
        old[0].lines[0].sku = "milk"
        return old[0]

    carts.update(key, change)
    with pytest.raises(TypeError, match=r'"gift".*add the missing fields'):
        carts.update(key, rename)
    assert db.get_value(key, level="all") == (cart % (tea % 2, f'"later":{jam}')).encode()


def test_an_asynchronous_update_keeps_the_unknown_fields_of_all_siblings(run: Run[object], key: str) -> None:
    async def main(db: quorate.AsyncClient) -> object:
        for value in ('{"sku":"tea","count":1,"a":1}', '{"sku":"tea","count":2,"b":2}'):
            await db.put(key, value, context=Context.EMPTY, level="all")
        lines = db.bucket("default", codec=codecs.model(Line), level="all")
        await lines.update(key, lambda old: Line("tea", sum(line.count for line in old)))
        return await db.get_value(key, level="all")

    assert run(main) == b'{"a":1,"b":2,"count":3,"sku":"tea"}'


@pytest.mark.parametrize("hint", [Any, dict, dict[str, Any]])
def test_an_untyped_field_of_a_dataclass_rounds_only_on_request(hint: object) -> None:
    kind: type[Any] = dataclasses.make_dataclass("Reading", [("extra", hint)])
    data = b'{"extra": {"a": [0.10000000000000000001]}}'
    with pytest.raises(ValueError, match="round"):
        quorate.codecs.model(kind).decode(data)
    assert quorate.codecs.model(kind, numbers="float").decode(data).extra == {"a": [0.1]}
