"""Makes the plan for writing a pydantic model from its core schema. Pydantic reads models itself.

Only the listed parts of a schema are understood. Any other, such as a validator, a serializer or a feature of a later
pydantic, may change a value, so values that reach it are written by pydantic and read back.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sized
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from importlib import import_module
from types import NoneType
from typing import Any
from uuid import UUID

from quorate import _round_trip
from quorate._native import Plan
from quorate._plans import ANY, NOTHING, SCALARS, Builder, Node, has_plain_attributes

__all__ = ["plan"]

type _Schema = Mapping[str, Any]

# The schemas without inner ones, and the class of their values.
_LEAVES: dict[str, type] = {
    "str": str,
    "int": int,
    "float": float,
    "bool": bool,
    "none": NoneType,
    "bytes": bytes,
    "date": date,
    "datetime": datetime,
    "decimal": Decimal,
    "time": time,
    "timedelta": timedelta,
    "uuid": UUID,
}

# The keys of any schema that make no difference for a value of the exact class.
_NEUTRAL = {"type", "ref", "metadata", "strict", "microseconds_precision"}

# The keys that may reject a scalar, but never change it.
_CONSTRAINTS = {"gt", "ge", "lt", "le", "multiple_of", "allow_inf_nan", "min_length", "max_length", "pattern"}

# The further keys that are understood, for each type of schema.
_KEYS: dict[str, set[str]] = {
    "any": set(),
    "default": {"schema", "default", "default_factory", "default_factory_takes_data", "validate_default"},
    "definition-ref": {"schema_ref"},
    "definitions": {"schema", "definitions"},
    "dict": {"keys_schema", "values_schema"},
    "enum": {"cls", "members", "sub_type", "missing"},
    "frozenset": {"items_schema"},
    "list": {"items_schema", "min_length", "max_length"},
    "literal": {"expected"},
    "model": {"cls", "schema", "config", "custom_init", "root_model", "frozen", "generic_origin"},
    "model-field": {"schema", "validation_alias", "serialization_alias", "frozen"},
    # A computed field is not stored.
    "model-fields": {"fields", "model_name", "computed_fields"},
    "nullable": {"schema"},
    "set": {"items_schema"},
    "tagged-union": {"choices", "discriminator", "from_attributes"},
    "tuple": {"items_schema", "variadic_item_index"},
    "union": {"choices"},
}

# The settings of a model that are understood.
_SETTINGS = {
    "allow_inf_nan",
    "extra_fields_behavior",
    "from_attributes",
    "hide_input_in_errors",
    "loc_by_alias",
    "revalidate_instances",
    "serialize_by_alias",
    "strict",
    "title",
    "validate_by_alias",
    "validate_by_name",
    "validate_default",
}


def plan(kind: Any) -> Plan:
    planner = _Planner()
    is_complete = getattr(kind, "__pydantic_complete__", False)
    return planner.builder.plan(planner.node(kind.__pydantic_core_schema__) if is_complete else NOTHING)


class _Planner:
    def __init__(self) -> None:
        self.builder = Builder()
        self._core = import_module("pydantic_core")
        self._definitions: dict[str, _Schema] = {}

    def node(self, schema: _Schema) -> Node:
        if schema["type"] in _LEAVES:
            return self._leaf(schema)
        node = self._compound(schema) if _is_understood(schema) else None
        return NOTHING if node is None else node

    def _compound(self, schema: _Schema) -> Node | None:
        builder = self.builder
        match schema:
            case {"type": "any"}:
                return ANY
            case {"type": "default", "schema": inner}:
                return self.node(inner)
            case {"type": "definitions", "schema": inner, "definitions": definitions}:
                self._definitions.update({definition["ref"]: definition for definition in definitions})
                return self.node(inner)
            case {"type": "definition-ref", "schema_ref": name} if name in self._definitions:
                return builder.named(name, partial(self.node, self._definitions[name]))
            case {"type": "dict", "keys_schema": names, "values_schema": item}:
                return builder.dict_of(self.node(item)) if self.node(names) in (ANY, SCALARS[str]) else None
            case {"type": "enum", "cls": kind, "members": members} if set(members) == set(kind):
                return builder.enum(kind)
            case {"type": "list", "items_schema": item}:
                items = builder.list_of(self.node(item))
                is_limited = "min_length" in schema or "max_length" in schema
                return builder.converted(list, items, write=partial(_within_limits, schema)) if is_limited else items
            case {"type": "literal", "expected": choices}:
                return builder.literal(choices)
            case {"type": "model"}:
                return builder.named(id(schema), partial(self._model, schema))
            case {"type": "nullable", "schema": inner}:
                return builder.optional(self.node(inner))
            case {"type": "set" | "frozenset" as name, "items_schema": item} if self._is_scalar(item):
                items = builder.list_of(self.node(item))
                return builder.converted(set if name == "set" else frozenset, items, write=list)
            case {"type": "tagged-union", "discriminator": str(), "choices": choices}:
                return builder.either(map(self.node, choices.values()))
            case {"type": "tuple", "items_schema": [item], "variadic_item_index": 0}:
                return builder.list_of(self.node(item))
            case {"type": "union", "choices": choices} if all(map(self._is_scalar, choices)):
                return builder.either(SCALARS[_LEAVES[choice["type"]]] for choice in choices)
            case _:
                return None

    def _model(self, schema: _Schema) -> Node:
        inner, settings = schema["schema"], schema.get("config", {})
        if (
            schema.get("custom_init")
            or inner["type"] != "model-fields"
            or not all(map(_is_understood, [inner, *inner["fields"].values()]))
            or not has_plain_attributes(schema["cls"], inner["fields"])
            or not settings.keys() <= _SETTINGS
            or not settings.get("validate_by_alias", True)
        ):
            return NOTHING
        fields: dict[str, tuple[str, str, Node]] = {}
        for attribute, field in inner["fields"].items():
            name = field.get("serialization_alias", attribute)
            if name != field.get("validation_alias", attribute) or name in fields:
                return NOTHING
            fields[name] = name, attribute, self.node(field["schema"])
        return self.builder.record(schema["cls"], fields.values(), is_writable=True, unstored="__pydantic_extra__")

    def _leaf(self, schema: _Schema) -> Node:
        kind, keys = _LEAVES[schema["type"]], schema.keys() - _NEUTRAL
        if "serialization" in keys:
            return NOTHING
        if kind in SCALARS and keys <= _CONSTRAINTS:
            node = SCALARS[kind]
            if keys:
                node = self.builder.converted(kind, node, write=self._core.SchemaValidator(schema).validate_python)
            return self.builder.either([node, self._checked(int, schema)]) if kind is float else node
        if kind in (date, datetime, UUID) and not keys:
            write = partial(self._core.SchemaSerializer(schema).to_python, mode="json")
            return self.builder.converted(kind, ANY, write=partial(_in_minutes, write) if kind is datetime else write)
        return self._checked(kind, schema)

    def _checked(self, kind: type, schema: _Schema) -> Node:
        """Writes a leaf as pydantic does, and reads only that leaf back."""
        serializer, validator = self._core.SchemaSerializer(schema), self._core.SchemaValidator(schema)
        to_json = self._core.to_json

        def write(value: object) -> object:
            plain = serializer.to_python(value, mode="json")
            _round_trip.check(value, validator.validate_json(to_json(plain)), "")
            return plain

        return self.builder.converted(kind, ANY, write=write)

    @staticmethod
    def _is_scalar(schema: Any) -> bool:
        # A choice of a union may also be a tuple with a label.
        return schema.__class__ is dict and _LEAVES.get(schema["type"]) in SCALARS and schema.keys() <= _NEUTRAL


def _is_understood(schema: _Schema) -> bool:
    return schema["type"] in _KEYS and schema.keys() - _NEUTRAL <= _KEYS[schema["type"]]


def _within_limits(schema: _Schema, items: Sized) -> Sized:
    if not schema.get("min_length", 0) <= len(items) <= schema.get("max_length", len(items)):
        raise ValueError("the list is too short or too long")
    return items


def _in_minutes(write: Callable[[datetime], object], value: datetime) -> object:
    if (offset := value.utcoffset()) and offset % timedelta(minutes=1):
        raise ValueError("pydantic drops the seconds of an offset")
    return write(value)
