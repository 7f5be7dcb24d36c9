"""Makes the plans by which the native module converts values to JSON and back.

A plan writes only values that are certain to be read back unchanged, so they need no check of their own. Everything
else is left to the general conversions of `_json` and `codecs.model`, which must give the same results.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from enum import Enum, Flag
from inspect import getattr_static, isdatadescriptor, ismemberdescriptor
from operator import attrgetter
from types import NoneType
from typing import Any

from quorate._native import Plan

__all__ = ["ANY", "NOTHING", "SCALARS", "Builder", "Node", "has_plain_attributes"]

type Node = int
"""The index of a node in its plan."""

type _Convert = Callable[[Any], object] | None

# The nodes that every plan starts with.
_COMMON: tuple[tuple[str, object], ...] = (
    ("str", None),
    ("int", None),
    ("float", None),
    ("bool", None),
    ("null", None),
    ("dict", 7),
    ("list", 7),
    ("either", range(7)),
    ("either", ()),
)

SCALARS: dict[object, Node] = {str: 0, int: 1, float: 2, bool: 3, NoneType: 4}

ANY: Node = 7
"""Fits every JSON value."""

NOTHING: Node = 8
"""Fits no value."""


class Builder:
    """Collects the nodes of a plan."""

    def __init__(self) -> None:
        self._nodes = list(_COMMON)
        self._named: dict[object, Node] = {}

    def plan(self, root: Node) -> Plan:
        return Plan(self._nodes, root)

    def named(self, name: object, build: Callable[[], Node]) -> Node:
        """Builds the node of a type once, even if the type contains itself."""
        if name not in self._named:
            node = self._named[name] = self.either(())
            self._nodes[node] = "either", [build()]
        return self._named[name]

    def list_of(self, item: Node) -> Node:
        return self._add("list", item)

    def dict_of(self, item: Node) -> Node:
        return self._add("dict", item)

    def either(self, choices: Iterable[Node]) -> Node:
        """The choices must fit different classes, or be ordered by preference."""
        return self._add("either", list(dict.fromkeys(choices)))

    def optional(self, node: Node) -> Node:
        return self.either([SCALARS[NoneType], node])

    def converted(self, kind: type, stored: Node, *, write: _Convert = None, read: _Convert = None) -> Node:
        """Stores instances of `kind` as values of another node. The functions may raise to reject a value."""
        return self._add("converted", (kind, write, read, stored))

    def record(
        self, kind: type, fields: Iterable[tuple[str, str, Node]], *, is_writable: bool, unstored: str | None = None
    ) -> Node:
        """Each field has a stored name, an attribute and a node. The attribute `unstored` must be empty."""
        return self._add("record", (kind, sorted(fields), is_writable, unstored))

    def literal(self, choices: Collection[object]) -> Node | None:
        """`None` unless the choices are all strings or all integers."""
        if (kind := _common_class(choices)) is None:
            return None
        look_up = {choice: choice for choice in choices}.__getitem__
        return self.converted(kind, SCALARS[kind], write=look_up, read=look_up)

    def enum(self, kind: type[Enum]) -> Node | None:
        """`None` unless the members are identified by strings or by integers."""
        members = {member.value: member for member in kind if isinstance(member.value, str | int)}
        stored = _common_class([member.value for member in kind])
        is_regular = all(member._value_ is value and kind(value) is member for value, member in members.items())
        if stored is None or issubclass(kind, Flag) or not is_regular:
            return None
        return self.converted(kind, SCALARS[stored], write=attrgetter("_value_"), read=members.__getitem__)

    def _add(self, kind: str, parts: object) -> Node:
        self._nodes.append((kind, parts))
        return len(self._nodes) - 1


def has_plain_attributes(kind: Any, names: Iterable[str]) -> bool:
    """Whether reading these attributes of an instance runs none of the application's code."""
    attributes = (getattr_static(kind, name, None) for name in names)
    return kind.__getattribute__ is object.__getattribute__ and all(
        ismemberdescriptor(attribute) or not isdatadescriptor(attribute) for attribute in attributes
    )


def _common_class(values: Collection[object]) -> type | None:
    classes = {value.__class__ for value in values}
    return classes.pop() if classes in ({str}, {int}) else None
