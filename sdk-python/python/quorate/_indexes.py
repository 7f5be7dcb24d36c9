"""Converts the arguments of secondary indexes into the JSON that the Rust client takes."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from decimal import Decimal

from quorate import _json
from quorate._types import FieldValue, IndexFields
from quorate.errors import InvalidRequestError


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


def query(equal: Iterable[FieldValue], start: FieldValue, end: FieldValue) -> tuple[list[str], str | None, str | None]:
    """Returns the values that a query matches, and its bounds."""
    return (
        [_scalar("equal", value) for value in equal],
        None if start is None else _scalar("start", start),
        None if end is None else _scalar("end", end),
    )


def _fields(name: str, fields: Sequence[object]) -> list[object]:
    # The order matters, so a set is refused too.
    if not isinstance(fields, list | tuple) or not all(isinstance(field, str) for field in fields):
        raise TypeError(f"index {name}: expected a list of field names, not {fields!r}")
    return list(fields)


def _scalar(what: str, value: object) -> str:
    if not (value is None or isinstance(value, str | int | float | Decimal)):
        raise TypeError(
            f"{what}: expected str, a number, bool or None, not {type(value).__name__}; pass the field as it is stored"
        )
    if isinstance(value, float | Decimal) and not Decimal(value).is_finite():
        raise InvalidRequestError(f"{what}: JSON has no number {value}", "invalid_request")
    return _json.dumps_exactly(value)
