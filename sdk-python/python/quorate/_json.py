"""JSON as all Quorate clients write it: sorted names and no spaces, so that equal values are equal bytes.

Unlike the standard module, these functions fail where data would be changed.
"""

from __future__ import annotations

import builtins
import json
import math
import re
import secrets
from collections.abc import Callable, Iterator
from decimal import Decimal
from typing import Any, Literal

from quorate._native import inexact_numbers
from quorate._plans import ANY, Builder

__all__ = ["Numbers", "check_not_rounded", "dumps", "dumps_exactly", "loads_exactly", "reader"]

type Numbers = Literal["decimal"] | Literal["float"]
"""How to read the numbers that have a fraction or an exponent."""

# Python 3.15 also writes a `frozendict` as an object.
_OBJECTS: tuple[type, ...] = (dict, getattr(builtins, "frozendict", dict))
_CONTAINERS = (*_OBJECTS, list, tuple)

_NUMBER = re.compile(r"-?\d+(\.\d+)?([eE][+-]?\d{1,3})?")

# The standard encoder cannot write a number from its digits, so a `Decimal` passes through it as a marked string.
_MARK = secrets.token_hex(16)

_write_plain = Builder().plan(ANY).write


def dumps(value: object) -> str:
    """Refuses a `Decimal`, which would be read back as a `float`."""
    if plain := _write_plain(value):
        return plain
    _check_names(value)
    return _encode(value)


def dumps_exactly(value: object) -> str:
    """Writes a `Decimal` as a number."""
    if plain := _write_plain(value):
        return plain
    _check_names(value)
    return _encode_marked(value).replace(f'"{_MARK}', "").replace(f'{_MARK}"', "")


def reader(numbers: Numbers | None) -> Callable[[bytes], Any]:
    """Returns a parser. By default, it reads floats and raises `ValueError` for a number that would lose digits."""
    parsers: dict[object, Callable[[str], object]] = {None: _exact_float, "decimal": Decimal, "float": _finite_float}
    if numbers not in parsers:
        raise ValueError(f"numbers: expected 'decimal' or 'float', not {numbers!r}")
    parse = json.JSONDecoder(parse_float=parsers[numbers]).decode
    return lambda data: (parse if numbers == "decimal" or inexact_numbers(data) else _decode)(data.decode())


def loads_exactly(data: bytes) -> Any:
    """Reads a number as a `Decimal` if a `float` would lose digits."""
    return (_decode_exactly if inexact_numbers(data) else _decode)(data.decode())


def check_not_rounded(data: bytes, read: object) -> None:
    """Raises `ValueError` if a number of `data` is rounded in `read`, the JSON form of a decoded model."""
    stored, found = list(_scalars(loads_exactly(data))), list(_scalars(read))
    floats = {item for item in found if isinstance(item, float)}
    # Pydantic may read a `Decimal` by way of a float.
    texts = {item for item in found if isinstance(item, str)}.difference(stored)
    decimals = {Decimal(text) for text in texts if _NUMBER.fullmatch(text)}
    for number in map(Decimal, inexact_numbers(data)):
        rounded = Decimal(repr(float(number)))
        if float(rounded) in floats or rounded in decimals:
            raise ValueError(
                f"the model would round the number {number}; read it with a Decimal field of a dataclass or a msgspec "
                "struct, or allow rounding with codecs.model(..., numbers='float')"
            )


def _float_or_decimal(text: str) -> float | Decimal:
    return Decimal(text) if inexact_numbers(text.encode()) else float(text)


def _exact_float(text: str) -> float:
    number = _float_or_decimal(text)
    if isinstance(number, Decimal):
        raise ValueError(
            f"a float would round the number {text}; read it with codecs.json(numbers='decimal'), or allow rounding "
            "with codecs.json(numbers='float')"
        )
    return number


def _finite_float(text: str) -> float:
    number = float(text)
    if math.isinf(number):
        raise ValueError(f"the number {text} is too large for a float; read it with codecs.json(numbers='decimal')")
    return number


def _scalars(value: Any) -> Iterator[object]:
    kind: type = value.__class__
    if issubclass(kind, _CONTAINERS):
        for item in value.values() if issubclass(kind, _OBJECTS) else value:
            yield from _scalars(item)
    else:
        yield value


def _check_names(value: Any) -> None:
    """The standard encoder would turn the keys 1, `True` and `None` into strings."""
    pending, seen = [value], set[int]()
    while pending:
        item = pending.pop()
        kind: type = item.__class__
        if not issubclass(kind, _CONTAINERS) or id(item) in seen:
            continue
        seen.add(id(item))
        if issubclass(kind, _OBJECTS):
            for name in item:
                if not isinstance(name, str):
                    raise TypeError(f"value: the key {name!r} would be read back as a string; pass str(key)")
            pending.extend(item.values())
        else:
            pending.extend(item)


def _refuse(value: object) -> str:
    if isinstance(value, Decimal):
        raise TypeError("value: a Decimal would be read back as a float; use codecs.json(numbers='decimal')")
    raise TypeError(f"value: {type(value).__name__} is not a JSON type; convert it, or use codecs.model")


def _marked(value: object) -> str:
    if not isinstance(value, Decimal):
        return _refuse(value)
    if not value.is_finite():
        raise ValueError(f"value: JSON has no number {value}")
    return f"{_MARK}{value}{_MARK}"


def _encoder(default: Callable[[object], str]) -> Callable[[object], str]:
    return json.JSONEncoder(
        ensure_ascii=False, allow_nan=False, sort_keys=True, separators=(",", ":"), default=default
    ).encode


_encode, _encode_marked = _encoder(_refuse), _encoder(_marked)
_decode = json.JSONDecoder().decode
_decode_exactly = json.JSONDecoder(parse_float=_float_or_decimal).decode
