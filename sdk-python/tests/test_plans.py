"""Plans: common values are not read back, and have the results and refusals of the general conversion."""

from __future__ import annotations

import enum
import gc
import json
import math
import random
import struct
import weakref
from collections.abc import Callable, Iterator
from dataclasses import InitVar, dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Any, Literal
from uuid import UUID

import pydantic
import pytest

from quorate import _dataclass_plan, _dataclasses, _native, _plans, _pydantic_plan, _round_trip, codecs


class Size(enum.Enum):
    SMALL = "s"


class Text(str):
    __slots__ = ()


@dataclass
class Line:
    sku: str
    price: float = 0
    parent: Line | None = None


@dataclass
class Rounded:
    price: float

    def __post_init__(self) -> None:
        self.price = round(self.price, 1)


@dataclass
class Nested[T]:
    deeper: Nested[list[T]] | None = None


class Cat(pydantic.BaseModel):
    kind: Literal["cat"] = "cat"
    lives: int = pydantic.Field(default=9, alias="Lives")
    mother: Cat | None = None

    @pydantic.computed_field
    def is_alive(self) -> bool:
        return self.lives > 0


class Dog(pydantic.BaseModel):
    kind: Literal["dog"] = "dog"


class Puppy(Dog):
    weeks: int = 1


class Open(pydantic.BaseModel, extra="allow"):
    pass


class Stripped(pydantic.BaseModel, str_strip_whitespace=True):
    name: str


type Tree = list[Tree] | None

NOON = datetime(2025, 3, 5, 12, tzinfo=UTC)

# Annotations of both kinds of models, each with a value that must be written by the plan.
PLANNED: list[tuple[Any, object]] = [
    (str, 'é"\\\n\x00\x7f😀'),
    (int, -(2**70)),
    (bool, True),
    (float, 1e-7),
    (float, 3),
    (int | float | str | None, 1.0),
    (Any, {"b": [None, (1, 2.5)], "😀": {}, "\uff5e": "a"}),
    (list[int], [1, 2]),
    (tuple[str, ...], ("a",)),
    (frozenset[int], frozenset({9, 10})),
    (set[str], {"a"}),
    (dict[str, float], {"b": 0.1, "a": 1e22}),
    (Literal["a", "b"], "a"),
    (Literal[1], 1),
    (Size, Size.SMALL),
    (datetime, NOON),
    (datetime | None, datetime(1, 1, 1, microsecond=5, tzinfo=timezone(timedelta(hours=-3)))),
    (date, NOON.date()),
    (time, time(1, 2)),
    (UUID, UUID(int=1)),
    (Decimal, Decimal("4.20")),
    (bytes, b"abc"),
    (Tree, [[None], []]),
]
DATACLASS_PLANNED: list[tuple[Any, object]] = [
    (list[Line], [Line("a", 1.5, Line("b"))]),
    (Rounded | None, None),
    (Nested[int], Nested[int](Nested())),
]
PYDANTIC_PLANNED: list[tuple[Any, object]] = [
    (list[Cat], [Cat(mother=Cat(Lives=1))]),
    (Annotated[Cat | Dog, pydantic.Field(discriminator="kind")], Dog()),
    (Annotated[int, pydantic.Field(ge=2)], 2),
    (Annotated[float, pydantic.Field(lt=2)], 1.5),
    (Annotated[str, pydantic.Field(pattern="^b")], "b"),
    (Annotated[list[int], pydantic.Field(max_length=1)], [1]),
    (timedelta, timedelta(days=1)),
    (Open, Open()),
]
# Annotations whose values have to be read back.
DATACLASS_UNPLANNED: list[Any] = [Rounded, Line | Rounded, timedelta, tuple[int, int], dict[int, int], str | bytes]
PYDANTIC_UNPLANNED: list[Any] = [
    Annotated[str, pydantic.AfterValidator(str.upper)],
    Annotated[str, pydantic.StringConstraints(to_upper=True)],
    Annotated[int, pydantic.PlainSerializer(abs)],
    Annotated[int, pydantic.Field(serialization_alias="other")],
    pydantic.SecretStr,
    Stripped,
    Cat | Dog,
]
AWKWARD: list[object] = [
    *(None, 0, -1, 2**53 + 1, 2**200, -0.0, math.nan, math.inf, Text("a"), "\ud800", b"\xff", Decimal("NaN")),
    *([True], ["1"], (1, 2), {1: 1}, {"a": Decimal(1)}, {1}, frozenset({True}), Rounded(1.5), Puppy()),
    NOON.replace(tzinfo=timezone(timedelta(seconds=61))),
    Open.model_validate({"more": 1}),
    Dog.model_validate({"more": 1}, extra="allow"),
    Stripped.model_construct(name=" a"),
]

type Holder = Callable[[Any], tuple[Any, Callable[[object], object]]]


def dataclass_of(hint: Any) -> tuple[Any, Callable[[object], object]]:
    kind: Any = make_dataclass("Holder", [("held", hint)])
    return kind, kind


def pydantic_of(hint: Any) -> tuple[Any, Callable[[object], object]]:
    kind: Any = pydantic.create_model("Holder", held=(hint, ...))
    return kind, lambda value: kind.model_construct(held=value)


def outcome[T](convert: Callable[[T], object], value: T) -> str:
    try:
        return repr(convert(value))
    except (TypeError, ValueError, ArithmeticError, AttributeError) as error:
        return f"{type(error).__name__}: {error}"


def no_plan(_: object) -> _native.Plan:
    return _plans.Builder().plan(_plans.NOTHING)


def standard_json(value: object) -> str:
    return json.dumps(value, ensure_ascii=False, sort_keys=True, separators=(",", ":"))


@pytest.mark.parametrize(
    ("holder", "cases"), [(dataclass_of, PLANNED + DATACLASS_PLANNED), (pydantic_of, PLANNED + PYDANTIC_PLANNED)]
)
def test_common_values_need_no_general_conversion(
    holder: Holder, cases: list[tuple[Any, object]], monkeypatch: pytest.MonkeyPatch
) -> None:
    paths: list[str] = []

    def record(_one: object, _other: object, path: str) -> None:
        paths.append(path)

    monkeypatch.setattr(_dataclasses, "load", record)
    monkeypatch.setattr(_round_trip, "check", record)
    for hint, value in cases:
        kind, hold = holder(hint)
        codec = codecs.model(kind)
        assert isinstance(codec.decode(str(codec.encode(hold(value))).encode()), kind)
        assert "Holder" not in paths, hint


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
@pytest.mark.parametrize(
    ("holder", "cases", "unplanned"),
    [
        (dataclass_of, PLANNED + DATACLASS_PLANNED, DATACLASS_UNPLANNED),
        (pydantic_of, PLANNED + PYDANTIC_PLANNED, PYDANTIC_UNPLANNED),
    ],
)
def test_a_plan_changes_no_result_and_no_error(
    holder: Holder, cases: list[tuple[Any, object]], unplanned: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Every annotation meets every value, most of which violate it."""
    values = [value for _, value in cases] + AWKWARD
    stored = [b"1.0", b"1e400", b"[0.10000000000000000001]", b'[{"sku":"a","new":1}]', b"[{}]", b'{"price":1.25}']
    stored += [standard_json(_dataclasses.dump(value)).encode() for _, value in PLANNED]
    for hint in [hint for hint, _ in cases] + unplanned:
        kind, hold = holder(hint)
        planned = codecs.model(kind)
        with monkeypatch.context() as patch:
            patch.setattr(_dataclass_plan, "plan", no_plan)
            patch.setattr(_pydantic_plan, "plan", no_plan)
            general = codecs.model(kind)
        for value in map(hold, values):
            assert outcome(planned.encode, value) == outcome(general.encode, value), (hint, value)
        for data in (b'{"held":%b}' % held for held in stored):
            assert outcome(planned.decode, data) == outcome(general.decode, data), (hint, data)


def test_a_dataclass_whose_own_code_changes_a_value_is_read_back() -> None:
    @dataclass
    class Doubled:
        count: int

        def __init__(self, count: int) -> None:
            self.count = 2 * count

    @dataclass
    class Incremented:
        count: int

        def __setattr__(self, name: str, value: int) -> None:
            object.__setattr__(self, name, value + 1)

    @dataclass
    class Salted:
        salt: InitVar[int]
        count: int = field(default=0)

    rounded = Rounded(1)
    rounded.price = 1.25
    for value in (Doubled(1), Incremented(1), Salted(1), rounded):
        with pytest.raises(TypeError, match="could not be read back"):
            codecs.model(type(value)).encode(value)


def floats() -> Iterator[float]:
    seeded = random.Random(1)
    for exponent in range(-1074, 1024):
        yield from (2.0**exponent, -math.nextafter(2.0**exponent, 0))
    for exponent in range(-8, 24):
        yield from (10.0**exponent, math.nextafter(10.0**exponent, 0))
        yield from (seeded.random() * 10.0**exponent for _ in range(50))
    # Halfway between two shortest forms.
    yield from (seeded.randrange(2**50, 2**51) + 0.25 for _ in range(200))
    yield from filter(math.isfinite, struct.unpack("1000d", seeded.randbytes(8000)))


def test_json_is_written_as_the_standard_module_writes_it() -> None:
    value = [list(floats()), {chr(code): chr(code) for code in (*range(300), 0x2028, 0xFFFF, 0x1F600)}]
    assert codecs.json.encode(value) == standard_json(value)
    assert codecs.json.decode(standard_json(value).encode()) == value


def test_a_number_is_inexact_if_a_float_would_write_another() -> None:
    texts = [f"{number:.{digits}e}" for number in list(floats())[::7] for digits in (14, 15, 16, 20)]
    texts += ["1e400", "-1e-400", "0e999", "1.000000000000000000", "9007199254740993", "10000000000000000", "1" * 400]
    inexact = [text for text in texts if Decimal(repr(float(text))) != Decimal(text)]
    assert _native.inexact_numbers(f"[{','.join(texts)}]".encode()) == inexact
    assert _native.inexact_numbers(rb'["1e400","\"1e401","\\",1e402,"\\\"1e403') == ["1e402"]


def test_a_large_integer_does_not_hide_a_rounded_one() -> None:
    kind: Any = make_dataclass("Payment", [("id", int), ("amount", float)])
    assert codecs.model(kind).decode(b'{"id":9007199254740993,"amount":1}') == kind(2**53 + 1, 1)
    with pytest.raises(ValueError, match="would round"):
        codecs.model(kind).decode(b'{"id":9007199254740993,"amount":9007199254740993}')


def test_deep_values_are_written_and_circular_ones_refused() -> None:
    deep: list[object] = []
    for _ in range(300):
        deep = [deep]
    assert codecs.json.encode(deep) == standard_json(deep)
    deep += [deep, deep]
    with pytest.raises(ValueError, match="Circular"):
        codecs.json.encode(deep)


def test_a_class_that_keeps_its_plan_is_collected() -> None:
    kind: Any = make_dataclass("Holder", [("held", int)])
    kind.plan = _dataclass_plan.plan(kind)
    reference = weakref.ref(kind)
    del kind
    gc.collect()
    assert reference() is None


def test_an_integer_that_a_float_field_could_not_read_is_not_written() -> None:
    reading: type[Any] = make_dataclass("Reading", [("level", float)])
    with pytest.raises(TypeError, match="would round"):
        codecs.model(reading).encode(reading(2**60))
    assert codecs.model(reading, numbers="float").encode(reading(2**60)) == f'{{"level":{2**60}}}'
