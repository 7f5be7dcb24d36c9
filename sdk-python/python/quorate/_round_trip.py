"""Checks that a model is read back as it was written. For `quorate.codecs.model`."""

from __future__ import annotations

import dataclasses
from collections import abc
from datetime import datetime
from decimal import Decimal
from typing import Any
from weakref import WeakKeyDictionary

from quorate._plans import SCALARS

__all__ = ["check"]

# Listing the fields of a class is slow.
_FIELDS: WeakKeyDictionary[type, list[str] | None] = WeakKeyDictionary()


def check(written: Any, read: Any, path: str) -> None:
    """Raises `ValueError`, which names the `path`, at the first difference. Lists and tuples are interchangeable.

    Models are compared field by field, because their own `==` may skip fields or compare identities.
    """
    if difference := _difference(written, read):
        raise ValueError(path + difference)


def _difference(written: Any, read: Any) -> str | None:
    """The rest of the path to the first difference, and its description."""
    kind: type = written.__class__
    found: type = read.__class__
    if kind is found and kind in SCALARS and written == read:
        return None
    if kind in (list, tuple) and found in (list, tuple) and len(written) == len(read):
        for at, item in enumerate(written):
            if difference := _difference(item, read[at]):
                return f"[{at}]{difference}"
    elif issubclass(kind, abc.Mapping) and issubclass(found, abc.Mapping) and written.keys() == read.keys():
        for name, item in written.items():
            if difference := _difference(item, read[name]):
                return f"[{name!r}]{difference}"
    elif kind is found and (names := _stored_fields(written)) is not None:
        for name in names:
            if difference := _difference(getattr(written, name), getattr(read, name)):
                return f".{name}{difference}"
    elif not _is_equal(written, read):
        return f": {kind.__name__} would become {'a different ' * (kind is found)}{found.__name__}"
    return None


def _stored_fields(value: Any) -> list[str] | None:
    """`None` if the value is not a model."""
    kind: type = value.__class__
    try:
        names = _FIELDS[kind]
    except KeyError:
        names = _FIELDS[kind] = _declared_fields(kind)
    return None if names is None else [*names, *(getattr(value, "__pydantic_extra__", None) or ())]


def _declared_fields(kind: Any) -> list[str] | None:
    if hasattr(kind, "__pydantic_validator__"):
        fields = kind.model_fields if hasattr(kind, "model_fields") else kind.__pydantic_fields__
        return [name for name, field in fields.items() if not field.exclude]
    if hasattr(kind, "__struct_fields__"):
        return list(kind.__struct_fields__)
    if hasattr(kind, "__dataclass_fields__"):
        return [field.name for field in dataclasses.fields(kind)]
    return None


def _is_equal(written: Any, read: Any) -> bool:
    kind: Any = written.__class__
    if kind is not read.__class__:
        return bool(written == read)
    # NaN, and a local time that daylight saving repeats, do not equal their own copies.
    if kind in (datetime, Decimal) and str(written) == str(read):
        return True
    # A type with a custom serializer may have no usable `==`.
    return kind.__eq__ is object.__eq__ or (written == read) is not False
