"""Codecs, which convert between an application's values and the bytes that are stored.

Set one on a bucket: `db.bucket("products", codec=quorate.codecs.model(Product))`. JSON is written with sorted names and
without spaces, because concurrent versions with equal bytes count as one value.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from functools import cache, partial
from importlib import import_module
from typing import Any, Literal, Protocol, cast, get_origin

from quorate import _dataclass_plan, _dataclasses, _json, _plans, _pydantic_plan, _round_trip
from quorate._native import Plan, inexact_numbers
from quorate._types import Data

__all__ = ["Codec", "json", "model", "text"]


class Codec[T](Protocol):
    """Any object with these two methods is a codec.

    To use a codec of your own with secondary indexes, store JSON and give it the attribute `stores_json = True`.
    """

    def encode(self, value: T, /) -> Data:
        """Returns what to store. Equal values should give equal results."""
        ...

    def decode(self, data: bytes, /) -> T:
        """Restores a value. The client reports any exception as `DecodeError`."""
        ...


def model[T](kind: type[T], *, numbers: Literal["float"] | None = None) -> Codec[T]:
    """Returns a codec that stores instances of a dataclass, a pydantic model or a msgspec struct as JSON.

    Fields are checked against their annotations when they are read. Those of a dataclass may be JSON types, other
    dataclasses, collections, unions, literals, enums, dates and times, `timedelta`, `UUID`, `Decimal` and `bytes`.
    Missing fields get their defaults. Unknown ones are not read, but `update` keeps them, so old and new code can share
    a bucket. Reading a number that the model would round raises `DecodeError`, unless `numbers` is `"float"`.

    Writing a value that would be read back as a different one raises `TypeError`. JSON does not record classes, so give
    the members of a union with equal fields a `Literal` tag. Lists and tuples count as equal, and a time zone is stored
    as its offset.

    >>> @dataclasses.dataclass
    ... class Product:
    ...     price: int
    >>> model(Product).encode(Product(420))
    '{"price":420}'
    """
    if numbers not in (None, "float"):
        raise ValueError(f"numbers: expected 'float', not {numbers!r}; Decimal fields are exact")
    plain: Callable[[Any], object]
    plain_field: Callable[[Any], object]
    decode: Callable[[bytes], T]
    # Made at its first use, because annotations may name classes that are defined after the codec.
    plan: Callable[[], Plan]
    origin: Any = get_origin(kind) or kind
    if hasattr(origin, "__pydantic_validator__"):
        pydantic = import_module("pydantic")
        adapter = pydantic.TypeAdapter(kind)
        config = getattr(origin, "model_config", None) or getattr(origin, "__pydantic_config__", None)
        plain_field = partial(pydantic.TypeAdapter(Any, config=config).dump_python, mode="json")
        plain = partial(adapter.dump_python, mode="json", by_alias=True, round_trip=True)
        decode = adapter.validate_json
        plan = cache(partial(_pydantic_plan.plan, origin))
    elif hasattr(origin, "__struct_fields__"):
        msgspec = import_module("msgspec")
        plain = plain_field = partial(msgspec.to_builtins, str_keys=True, order="deterministic")
        decode = msgspec.json.Decoder(kind).decode
        plan = cache(partial(_plans.Builder().plan, _plans.NOTHING))
    elif _is_dataclass(origin):
        plain = plain_field = _dataclasses.dump
        plan = cache(partial(_dataclass_plan.plan, kind))

        def load(data: bytes) -> T:
            stored = _json.loads_exactly(data)
            value: T | None = plan().read(stored)
            return cast("T", _dataclasses.load(kind, stored, kind.__name__)) if value is None else value

        decode = load
    else:
        raise TypeError(f"expected a dataclass, a pydantic model or a msgspec struct, not {kind!r}")

    def encode(value: T) -> str:
        if planned := plan().write(value):
            return planned
        if not isinstance(value, origin):
            raise TypeError(f"value: expected {kind.__name__}, not {type(value).__name__}")
        encoded = _json.dumps(plain(value))
        # An instance may violate its own annotations, and storing it would break every reader.
        try:
            data = encoded.encode()
            _round_trip.check(value, decoded := decode(data), kind.__name__)
            if numbers != "float":
                check_exact(data, decoded)
        except Exception as cause:
            raise TypeError(f"value: it could not be read back, so nothing was sent: {cause}") from cause
        return encoded

    def check_exact(data: bytes, value: T) -> None:
        if inexact := inexact_numbers(data):
            # Most such numbers are large integers, which integer fields keep as they are.
            written = plan().write(value) or ""
            if sorted(inexact) != sorted(inexact_numbers(written.encode())):
                _json.check_not_rounded(data, plain(value))

    def decode_exactly(data: bytes) -> T:
        value = decode(data)
        check_exact(data, value)
        return value

    return _Functions(encode, decode if numbers == "float" else decode_exactly, plain_field)


class _Functions[T]:
    def __init__(
        self, encode: Callable[[T], Data], decode: Callable[[bytes], T], plain_field: Callable[[Any], object] | None
    ) -> None:
        """`plain_field` returns what is stored for a field's value, for index queries. Only JSON codecs have one."""
        self._encode, self._decode, self._plain_field = encode, decode, plain_field
        self.stores_json = plain_field is not None

    def encode(self, value: T, /) -> Data:
        return self._encode(value)

    def decode(self, data: bytes, /) -> T:
        return self._decode(data)


class _Json(_Functions[Any]):
    def __init__(self, numbers: _json.Numbers | None = None) -> None:
        encode = _json.dumps_exactly if numbers == "decimal" else _json.dumps
        super().__init__(encode, _json.reader(numbers), lambda value: value)

    def __call__(self, *, numbers: _json.Numbers | None = None) -> Codec[Any]:
        """Returns a JSON codec that reads every number with a fraction or an exponent as a `Decimal` or a `float`."""
        return _Json(numbers)


def _is_dataclass(kind: object) -> bool:
    return isinstance(kind, type) and dataclasses.is_dataclass(kind)


def _checked_text(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError(f"value: expected str, not {type(value).__name__}")
    return value


text: Codec[str] = _Functions[str](_checked_text, bytes.decode, None)
"""Stores `str` as UTF-8."""

json: _Json = _Json()
"""Stores dicts with `str` keys, lists, tuples (as lists), strings, finite numbers, booleans and `None`.

Reading a number that a `float` would round raises `DecodeError`. `json(numbers="decimal")` reads and writes `Decimal`s,
and `json(numbers="float")` rounds.
"""
