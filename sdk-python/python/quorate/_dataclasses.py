"""Converts dataclasses to JSON values and back, following their annotations. For `quorate.codecs.model`.

msgspec can't do this job: it refuses unions of dataclasses, and writes times and sets in another form.
"""

from __future__ import annotations

import base64
import dataclasses
import json
from collections import abc
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import partial
from inspect import get_annotations
from types import NoneType, UnionType
from typing import Annotated, Any, Generic, Literal, TypeVar, Union, get_args, get_origin, get_type_hints, is_typeddict
from uuid import UUID
from weakref import WeakKeyDictionary

from quorate._plans import SCALARS

__all__ = ["ARRAYS", "STRINGS", "aliased", "dump", "hints", "load"]

# Types that are stored as strings, with the functions that write and read them. `datetime` precedes its base `date`.
STRINGS: dict[type, tuple[Callable[[Any], str], Callable[[str], object]]] = {
    datetime: (datetime.isoformat, datetime.fromisoformat),
    date: (date.isoformat, date.fromisoformat),
    time: (time.isoformat, time.fromisoformat),
    UUID: (str, UUID),
    Decimal: (str, Decimal),
    bytes: (lambda data: base64.b64encode(data).decode(), partial(base64.b64decode, validate=True)),
}

# Types that are stored as arrays, with the class to create.
ARRAYS: dict[object, Callable[[Any], object]] = {
    list: list,
    tuple: tuple,
    set: set,
    frozenset: frozenset,
    abc.Sequence: list,
    abc.Set: frozenset,
}

# Evaluating annotations is slow.
_HINTS: WeakKeyDictionary[type, dict[str, Any]] = WeakKeyDictionary()


def dump(value: Any) -> object:
    """Returns a value in the types of JSON."""
    kind: type = value.__class__
    if kind in SCALARS:
        return value
    if issubclass(kind, Enum):
        return dump(value.value)
    if issubclass(kind, str | int | float | NoneType):
        return value
    if hasattr(value, "__dataclass_fields__"):
        return {field.name: dump(getattr(value, field.name)) for field in dataclasses.fields(value)}
    if issubclass(kind, abc.Mapping):
        return {_name(dump(name)): dump(item) for name, item in value.items()}
    if issubclass(kind, list | tuple):
        return [dump(item) for item in value]
    if issubclass(kind, abc.Set):
        return sorted((dump(item) for item in value), key=repr)
    if issubclass(kind, timedelta):
        return value.total_seconds()
    for base, (write, _) in STRINGS.items():
        if issubclass(kind, base):
            return write(value)
    raise TypeError(f"value: {kind.__name__} cannot be stored as JSON; use a pydantic model or a codec of your own")


def _with_floats(value: Any) -> Any:
    """Rounds the long numbers of a JSON value, because only a `Decimal` field can be written back as one."""
    kind: type = value.__class__
    if kind is dict:
        return {name: _with_floats(item) for name, item in value.items()}
    if kind is list:
        return [_with_floats(item) for item in value]
    return float(value) if isinstance(value, Decimal) else value


def load(hint: Any, value: Any, path: str) -> Any:
    """Returns a JSON value as the annotated type. Raises `ValueError`, which names the `path`, if it does not fit."""
    origin: Any = get_origin(hint) or hint
    arguments = get_args(hint)
    found: type = value.__class__
    if hint is Any or hint is object or hint.__class__ is TypeVar:
        return _with_floats(value)
    if origin is Annotated:
        return load(arguments[0], value, path)
    if inner := aliased(hint):
        return load(inner, value, path)
    if origin is Union or origin is UnionType:
        return _load_union(arguments, value, path)
    if origin is Literal:
        for choice in arguments:
            if dump(choice) == value:
                return choice
    elif origin is found and found not in (list, dict):
        return value
    elif origin is float and found in (int, Decimal):
        return float(value)
    elif origin is Decimal and found in (int, float):
        return Decimal(repr(value))
    elif origin is timedelta and found in (int, float, Decimal):
        return timedelta(seconds=float(value))
    elif origin in STRINGS and found is str:
        return _parsed(STRINGS[origin][1], value, path)
    elif Enum in getattr(origin, "__mro__", ()):
        return _parsed(origin, value, path)
    elif origin is tuple and found is list and arguments and arguments[-1] is not ...:
        if len(arguments) == len(value):
            return tuple(load(arguments[at], item, f"{path}[{at}]") for at, item in enumerate(value))
    elif origin in ARRAYS and found is list:
        item_hint = arguments[0] if arguments else Any
        return ARRAYS[origin](load(item_hint, item, f"{path}[{at}]") for at, item in enumerate(value))
    elif origin in (dict, abc.Mapping) and found is dict:
        name_hint, item_hint = arguments or (Any, Any)
        items = value.items()
        return {_load_name(name_hint, name, path): load(item_hint, item, f"{path}[{name!r}]") for name, item in items}
    elif is_typeddict(origin) and found is dict:
        return _load_fields(hint, value, path)
    elif hasattr(origin, "__dataclass_fields__") and found is dict:
        return _load_dataclass(hint, value, path)
    raise ValueError(f"{path}: expected {hint.__name__ if origin is hint else hint}, not {found.__name__}")


def aliased(hint: Any) -> Any:
    """What a `NewType` or the alias of a `type` statement stands for. `None` for any other annotation."""
    return getattr(hint, "__supertype__", None) or getattr(hint, "__value__", None)


def _load_dataclass(hint: Any, value: dict[str, Any], path: str) -> object:
    kind: Any = get_origin(hint) or hint
    loaded = _load_fields(hint, value, path)
    fields = [field for field in dataclasses.fields(kind) if field.name in loaded]
    try:
        instance = kind(**{field.name: loaded[field.name] for field in fields if field.init})
    except TypeError as cause:
        raise ValueError(f"{path}: {cause}") from cause
    for field in fields:
        if not field.init:
            object.__setattr__(instance, field.name, loaded[field.name])
    return instance


def _load_fields(kind: Any, value: dict[str, Any], path: str) -> dict[str, object]:
    return {name: load(hint, value[name], f"{path}.{name}") for name, hint in hints(kind).items() if name in value}


def _load_union(choices: tuple[Any, ...], value: Any, path: str) -> object:
    """Prefers a choice that loses nothing, because a dataclass also accepts an object with more fields than its own."""
    fitting: list[object] = []
    problems: list[str] = []
    for choice in sorted(choices, key=lambda choice: choice is not value.__class__):
        try:
            fitting.append(load(choice, value, path))
        except ValueError as problem:
            problems.append(str(problem))
        else:
            if dump(fitting[-1]) == value:
                return fitting[-1]
    if not fitting:
        raise ValueError("; ".join(problems))
    return fitting[0]


def _name(name: object) -> str:
    """The names of a JSON object are strings."""
    return name if isinstance(name, str) else json.dumps(name, separators=(",", ":"))


def _load_name(hint: Any, name: str, path: str) -> object:
    try:
        return load(hint, name, path)
    except ValueError:
        return load(hint, _parsed(json.loads, name, path), path)


def _parsed(parse: Callable[[Any], object], value: object, path: str) -> object:
    try:
        return parse(value)
    except (ValueError, ArithmeticError) as cause:
        raise ValueError(f"{path}: {cause}") from cause


def hints(kind: Any) -> dict[str, Any]:
    """The annotations of a class, or of a generic one with arguments, such as `Box[int]`."""
    origin: Any = get_origin(kind)
    if origin is not None:
        arguments = dict(zip(getattr(origin, "__parameters__", ()), get_args(kind), strict=False))
        return {name: _substituted(hint, arguments) for name, hint in hints(origin).items()}
    if kind not in _HINTS:
        # A class that is defined in a function may refer to itself.
        local = {kind.__name__: kind} if "<locals>" in kind.__qualname__ else None
        found = get_type_hints(kind, localns=local)
        own = get_annotations(kind)
        bases: tuple[Any, ...] = kind.__dict__.get("__orig_bases__", kind.__bases__)
        for base in reversed(bases):
            parent: Any = get_origin(base) or base
            if hasattr(parent, "__dataclass_fields__") and Generic in parent.__mro__:
                found.update({name: hint for name, hint in hints(base).items() if name not in own})
        _HINTS[kind] = found
    return _HINTS[kind]


def _substituted(hint: Any, arguments: dict[Any, Any]) -> Any:
    if hint.__class__ is TypeVar:
        return arguments.get(hint, hint)
    parameters = getattr(hint, "__parameters__", ()) if get_origin(hint) else ()
    return hint[tuple(arguments.get(parameter, parameter) for parameter in parameters)] if parameters else hint
