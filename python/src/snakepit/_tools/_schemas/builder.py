"""Makes the schema of a tool's arguments from their annotations."""

from __future__ import annotations

import collections
import dataclasses
import json
import re
import typing
from collections import abc
from collections.abc import Callable, Iterable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag
from ipaddress import IPv4Address, IPv6Address
from pathlib import PurePath
from typing import Any, Final
from uuid import UUID

from snakepit._tools import _docstrings, _pydantic_fields
from snakepit._tools._conversion import UNIONS
from snakepit._tools._schemas import keywords, libraries, members
from snakepit._tools._schemas.keywords import Schema
from snakepit._tools._schemas.members import NO_DEFAULT, Member

# Inserted definitions can multiply. A parameter that needs more of them allows any value.
_DEFINITIONS_MAX: Final = 500
_NULL: Final[Schema] = {"type": "null"}
# Some APIs of models refuse an array without `items`.
_ARRAY: Final[Schema] = {"type": "array", "items": {}}
# A subclass comes before its base class.
_SCALARS: Final[dict[type | tuple[type, ...], Schema]] = {
    type(None): _NULL,
    bool: {"type": "boolean"},
    (int, Flag): {"type": "integer"},
    float: {"type": "number"},
    (str, PurePath): {"type": "string"},
    (bytes, bytearray, memoryview): {"type": "string", "contentEncoding": "base64"},
    datetime: {"type": "string", "format": "date-time"},
    date: {"type": "string", "format": "date"},
    time: {"type": "string", "format": "time"},
    timedelta: {"type": "number", "description": keywords.SECONDS},
    UUID: {"type": "string", "format": "uuid"},
    IPv4Address: {"type": "string", "format": "ipv4"},
    IPv6Address: {"type": "string", "format": "ipv6"},
    Decimal: {"anyOf": [{"type": "number"}, {"type": "string"}]},
}
_FRAME: Final[Schema] = {
    "anyOf": [{"type": "object"}, _ARRAY],
    "description": "A table: a list of values for each column, or a list of rows",
}
_TABLES: Final[dict[str, Schema]] = {
    "numpy.ndarray": _ARRAY,
    "pandas.DataFrame": _FRAME,
    "pandas.Series": {"anyOf": [_ARRAY, {"type": "object"}]},
    "pandas.Index": _ARRAY,
    "polars.DataFrame": _FRAME,
    "polars.Series": _ARRAY,
}
_SETS: Final = (set, frozenset, abc.Set, abc.MutableSet)
_LISTS: Final = (list, collections.deque, abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable)
_MAPS: Final = (dict, abc.Mapping, abc.MutableMapping, collections.OrderedDict, collections.defaultdict)
# They say nothing about the values of their type.
_QUALIFIERS: Final = ("Required", "NotRequired", "ReadOnly", "Final")


def schema_of_arguments(parameters: Iterable[Member], others: Member | None) -> Schema:
    """The schema of an object with these parameters. `others` is the parameter `**kwargs`.

    Raises nothing: a parameter whose type cannot be described allows any value.
    """
    builder = _Builder()
    schema = _object(parameters, builder.parameter)
    schema["additionalProperties"] = others is not None and (builder.parameter(others) or True)
    return {**schema, "$defs": builder.definitions} if builder.definitions else schema


def _object(parts: Iterable[Member], describe: Callable[[Member], Schema]) -> Schema:
    parts = list(parts)
    return {
        "type": "object",
        "properties": {member.name: describe(member) for member in parts},
        "required": [member.name for member in parts if member.default is NO_DEFAULT],
    }


class _Builder:
    """Describes the types of one tool. Only recursive types get `definitions`, as few clients follow them."""

    def __init__(self) -> None:
        self.definitions: dict[str, Schema] = {}
        # The types that are being described, and the names of those that contain themselves.
        self._open: set[object] = set()
        self._names: dict[object, str] = {}
        self._inserted = 0

    def parameter(self, member: Member) -> Schema:
        """The schema of a parameter of the tool."""
        before = dict(self.definitions), dict(self._names)
        self._open, self._inserted = set(), 0
        try:
            schema = self._member(member)
            # The schema of a library can contain anything, such as an example with NaN.
            json.dumps([schema, self.definitions], allow_nan=False, ensure_ascii=False).encode()
        except Exception:
            # Annotations can run any code, and the tool works without a schema.
            self.definitions, self._names = before
            return keywords.with_description({}, member.description)
        return schema

    def _member(self, member: Member) -> Schema:
        schema = self._hint(member.hint)
        if member.default is None:
            # As in `limit: int = None`.
            schema = _any_of([schema, _NULL])
        schema = keywords.with_description(schema, member.description)
        if member.is_ignored:
            return {**schema, "readOnly": True}
        has_value = member.default is not NO_DEFAULT and member.default is not members.COMPUTED
        return keywords.with_default(schema, member.default) if has_value else schema

    def _hint(self, hint: Any) -> Schema:
        origin, inner = typing.get_origin(hint) or hint, typing.get_args(hint)
        if origin is typing.Annotated:
            schema = self._library(hint) or keywords.with_limits(self._hint(inner[0]), inner[1:])
            return keywords.with_description(schema, _pydantic_fields.description_of(hint))
        if origin in UNIONS:
            return _any_of([self._hint(member) for member in inner])
        if origin is typing.Literal:
            return keywords.enumeration(inner)
        if isinstance(origin, type):
            return self._container(origin, inner) or self._class(origin)
        if inner and getattr(origin, "_name", "") in _QUALIFIERS:
            return self._hint(inner[0])
        if isinstance(hint, dataclasses.InitVar):
            return self._hint(hint.type)
        if type(origin).__name__ == "TypeAliasType":
            return self._named(origin, origin.__name__, lambda: self._hint(origin.__value__))
        # A NewType or a TypeVar stands for another type.
        other = getattr(hint, "__supertype__", None) or getattr(hint, "__bound__", None)
        return _NULL if hint is None else {} if other is None else self._hint(other)

    def _container(self, kind: type, inner: tuple[Any, ...]) -> Schema | None:
        if kind is tuple and inner and ... not in inner:
            items = [self._hint(item) for item in inner]
            return {**_ARRAY, "prefixItems": items, "minItems": len(items), "maxItems": len(items)}
        if kind is tuple or kind in _LISTS or kind in _SETS:
            unique = {"uniqueItems": True} if kind in _SETS else {}
            return {"type": "array", "items": self._hint(inner[0]) if inner else {}, **unique}
        if kind is collections.Counter:
            return self._map(inner[0] if inner else Any, int)
        return self._map(*(inner or (Any, Any))) if kind in _MAPS else None

    def _map(self, key: Any, item: Any) -> Schema:
        schema: Schema = {"type": "object", "additionalProperties": self._hint(item) or True}
        # The keys of JSON are text.
        names = self._hint(key)
        if names.get("type") == "integer":
            schema["propertyNames"] = {"pattern": "^-?[0-9]+$"}
        elif names.get("type") == "string" and len(names) > 1 and "contentEncoding" not in names:
            schema["propertyNames"] = names
        return schema

    def _class(self, kind: type) -> Schema:
        if issubclass(kind, Enum) and not issubclass(kind, Flag):
            values = keywords.enumeration(list(kind))
            return values and {**values, "title": kind.__name__}
        if members.has_fields(kind):
            return self._named(kind, kind.__name__, lambda: self._fields(kind))
        if (schema := self._library(kind)) is not None:
            return schema
        table = _TABLES.get(f"{kind.__module__.partition('.')[0]}.{kind.__name__}", {})
        return next((schema for base, schema in _SCALARS.items() if issubclass(kind, base)), table)

    def _fields(self, kind: type) -> Schema:
        # Python writes the signature into the docstring of a class that has none.
        text = vars(kind).get("__doc__") or ""
        docstring = _docstrings.parse("" if text.startswith(f"{kind.__name__}(") else text)
        schema = _object(members.of_class(kind, docstring.parameters), self._member)
        schema["title"] = kind.__name__
        if not members.is_typed_dict(kind):
            schema["additionalProperties"] = False
        if members.is_named_tuple(kind):
            items = list(schema["properties"].values())
            lengths = {"minItems": len(schema["required"]), "maxItems": len(items)}
            schema = {"anyOf": [schema, {**_ARRAY, "prefixItems": items, **lengths}]}
        return keywords.with_description(schema, docstring.description)

    def _library(self, hint: Any) -> Schema | None:
        schema = libraries.schema_of(hint)
        if schema is None:
            return None

        # Two schemas can use one name for different types.
        owner = hint if isinstance(hint, type) else object()

        def resolve(name: str) -> Schema:
            definition = schema["$defs"][name]
            return self._named((owner, name), name, lambda: libraries.rewrite(definition, resolve))

        return dict(libraries.rewrite(schema, resolve))

    def _named(self, key: object, name: str, describe: Callable[[], Schema]) -> Schema:
        """The schema of a type that may contain itself. It is a reference only inside that type."""
        if key in self._open:
            if key not in self._names:
                name = re.sub(r"\W", "_", name, flags=re.ASCII)
                self._names[key] = f"{name}_{len(self._names)}" if name in self._names.values() else name
            return {"$ref": f"#/$defs/{self._names[key]}"}
        if self._names.get(key) in self.definitions:
            return self.definitions[self._names[key]]
        self._inserted += 1
        if self._inserted > _DEFINITIONS_MAX:
            raise OverflowError(name)
        self._open.add(key)
        schema = describe()
        self._open.remove(key)
        if key in self._names:
            self.definitions[self._names[key]] = schema
        return schema


def _any_of(schemas: list[Schema]) -> Schema:
    """The schema of a union, without nested unions and repeated members."""
    if any(schema.keys() <= {"description", "title"} for schema in schemas):
        return {}
    flat: list[Schema] = []
    for schema in schemas:
        is_union = "anyOf" in schema and schema.keys() <= {"anyOf", "description", "title"}
        flat += [member for member in (schema["anyOf"] if is_union else [schema]) if member not in flat]
    return flat[0] if len(flat) == 1 else {"anyOf": flat}
