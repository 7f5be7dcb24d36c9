"""Makes the plan of a dataclass from its annotations. It mirrors `_dataclasses`, which converts the rest."""

from __future__ import annotations

import dataclasses
from collections import abc
from enum import Enum
from functools import partial
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, TypeVar, Union, get_args, get_origin

from quorate import _dataclasses
from quorate._native import Plan
from quorate._plans import ANY, SCALARS, Builder, Node, has_plain_attributes

__all__ = ["plan"]

# How many types may contain each other in a plan. A generic class can refer to ever larger versions of itself.
_DEPTH_MAX = 16

# A float holds every integer up to this magnitude.
_EXACT_INTEGER_MAX = 2**53


def plan(kind: Any) -> Plan:
    builder = Builder()
    return builder.plan(_node(builder, kind, 0))


def _node(builder: Builder, hint: Any, depth: int) -> Node:
    try:
        node = _known_node(builder, hint, depth + 1) if depth < _DEPTH_MAX else None
    except NameError, AttributeError, SyntaxError, TypeError:
        # An annotation that can't be evaluated or hashed matters only if a value needs it.
        node = None
    return _general(builder, hint) if node is None else node


def _general(builder: Builder, hint: Any) -> Node:
    """Reads a part of a value without a plan. A value that has such a part is written without one."""
    return builder.converted(object, ANY, read=partial(_dataclasses.load, hint, path=""))


def _known_node(builder: Builder, hint: Any, depth: int) -> Node | None:
    origin: Any = get_origin(hint) or hint
    arguments = get_args(hint)
    node = partial(_node, builder, depth=depth)
    if hint is Any or hint is object or hint.__class__ is TypeVar:
        return ANY
    if origin is Annotated:
        return node(arguments[0])
    if inner := _dataclasses.aliased(hint):
        return builder.named(hint, partial(node, inner)) if hasattr(hint, "__value__") else node(inner)
    if origin is Union or origin is UnionType:
        if all(choice in SCALARS for choice in arguments):
            # The choice of a value's own class comes before the `float` that also accepts integers.
            return builder.either(map(node, sorted(arguments, key=lambda choice: choice is float)))
        others = [choice for choice in arguments if choice is not NoneType]
        return builder.optional(node(others[0])) if len(others) == 1 else None
    if origin is Literal:
        return builder.literal(arguments)
    if origin is float:
        return builder.either([SCALARS[float], builder.converted(int, SCALARS[int], write=_exact, read=float)])
    if origin in SCALARS:
        return SCALARS[origin]
    if origin in _dataclasses.STRINGS:
        write, read = _dataclasses.STRINGS[origin]
        return builder.converted(origin, SCALARS[str], write=write, read=read)
    if Enum in getattr(origin, "__mro__", ()):
        return builder.enum(origin)
    if origin in _dataclasses.ARRAYS and (origin is not tuple or not arguments or arguments[-1] is ...):
        return _array(builder, _dataclasses.ARRAYS[origin], node(arguments[0] if arguments else Any))
    if origin in (dict, abc.Mapping):
        name, item = map(node, arguments or (Any, Any))
        return builder.dict_of(item) if name in (ANY, SCALARS[str]) else None
    return _record(builder, hint, node) if hasattr(origin, "__dataclass_fields__") else None


def _record(builder: Builder, hint: Any, node: abc.Callable[[Any], Node]) -> Node | None:
    kind: Any = get_origin(hint) or hint
    if not all(field.init for field in dataclasses.fields(kind)):
        return None
    hints = _dataclasses.hints(hint)
    # Lazy, because a field may refer to this class, which must be named first.
    fields = ((field.name, field.name, node(hints[field.name])) for field in dataclasses.fields(kind))
    return builder.named(hint, partial(builder.record, kind, fields, is_writable=_keeps_arguments(kind)))


def _array(builder: Builder, kind: Any, item: Node) -> Node:
    items = builder.list_of(item)
    if kind is list:
        return items
    if kind is tuple:
        return builder.converted(tuple, items, write=tuple, read=tuple)
    # A set is sorted by its stored items, which only for these classes are the items themselves.
    write = partial(sorted, key=repr) if item in (SCALARS[str], SCALARS[int]) else None
    return builder.converted(kind, items, write=write, read=kind)


def _exact(integer: int) -> int:
    if abs(integer) > _EXACT_INTEGER_MAX:
        raise ValueError("a float may round it")
    return integer


def _keeps_arguments(kind: Any) -> bool:
    """Whether the attributes of a new instance are its arguments, because none of the application's code runs."""
    names = {field.name for field in dataclasses.fields(kind)}
    code = getattr(kind.__init__, "__code__", None)
    # A generated method has no source file.
    if code is None or code.co_filename != "<string>" or hasattr(kind, "__post_init__"):
        return False
    return (
        set(code.co_varnames[1 : code.co_argcount + code.co_kwonlyargcount]) == names
        and kind.__class__.__call__ is type.__call__
        and kind.__new__ is object.__new__
        and (kind.__setattr__ is object.__setattr__ or kind.__dataclass_params__.frozen)
        and has_plain_attributes(kind, names)
    )
