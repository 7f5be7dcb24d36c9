"""Converts the arguments of secondary indexes into the JSON that the Rust client takes."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from uuid import UUID

from quorate import _json
from quorate._types import FieldValue, IndexFields
from quorate.errors import InvalidRequestError

# The types that JSON lacks, and whose stored form therefore depends on the codec.
_CONVERTED = (Decimal, date, time, timedelta, UUID, Enum)


def specs(indexes: IndexFields | None, group_indexes: IndexFields | None, codec: object) -> str | None:
    """Returns the definitions of the indexes, or `None` if there are none."""
    listed = [
        {"name": name, "fields": _fields(name, fields), "is_grouped": is_grouped}
        for is_grouped, named in ((False, indexes), (True, group_indexes))
        for name, fields in dict(named or {}).items()
    ]
    if not listed:
        return None
    if codec is not None and not getattr(codec, "stores_json", False):
        raise TypeError(
            "codec: indexes need JSON values; use codecs.json or codecs.model, or set `stores_json = True` on a codec "
            "of your own that stores JSON"
        )
    return json.dumps(listed)


def query(
    equal: Iterable[FieldValue], start: FieldValue, end: FieldValue, codec: object
) -> tuple[list[str], str | None, str | None]:
    """Returns the values that a query matches, and its bounds, in the form in which `codec` stores them."""
    return (
        [_scalar("equal", _stored("equal", value, codec)) for value in equal],
        None if start is None else _bound("start", start, codec),
        None if end is None else _bound("end", end, codec),
    )


def _fields(name: str, fields: Sequence[object]) -> list[object]:
    # The order matters, so a set is refused too.
    if not isinstance(fields, list | tuple) or not all(isinstance(field, str) for field in fields):
        raise TypeError(f"index {name}: expected a list of field names, not {fields!r}")
    return list(fields)


def _stored(what: str, value: object, codec: object) -> object:
    if codec is None or not isinstance(value, _CONVERTED) or isinstance(value, str | int):
        return value
    plain_field = getattr(codec, "_plain_field", None)
    if plain_field is None:
        raise TypeError(
            f"{what}: it is unknown how this codec stores a {type(value).__name__}; pass the field as it is stored"
        )
    return plain_field(value)


def _bound(what: str, value: object, codec: object) -> str:
    """Strings are compared as text, so this refuses the values whose text has another order than they have."""
    stored = _stored(what, value, codec)
    if isinstance(stored, str):
        if isinstance(value, Decimal | timedelta):
            raise TypeError(
                f"{what}: the model stores a {type(value).__name__} as a string, which does not sort as a number; for "
                "ranges, index an int or float field, and pass that type"
            )
        if isinstance(value, datetime | time):
            if value.utcoffset():
                raise TypeError(f"{what}: times are stored and compared as text, so store them and pass them in UTC")
            # A whole second has no fraction, and its `Z` would sort after the fractions of that second.
            if value.microsecond == 0:
                stored = stored.removesuffix("Z")
    return _scalar(what, stored)


def _scalar(what: str, value: object) -> str:
    if not (value is None or isinstance(value, str | int | float | Decimal)):
        raise TypeError(
            f"{what}: expected str, a number, bool or None, not {type(value).__name__}; pass the field as it is stored"
        )
    if isinstance(value, float | Decimal) and not Decimal(value).is_finite():
        raise InvalidRequestError(f"{what}: JSON has no number {value}", "invalid_request")
    return _json.dumps_exactly(value)
