"""Makes the schemas of a tool's arguments and of its result from their annotations."""

from __future__ import annotations

import dataclasses
import json
import re
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag
from ipaddress import IPv4Address, IPv6Address
from pathlib import PurePath
from typing import Any, Final
from uuid import UUID

from snakepit._tools import _docstrings, _pydantic_fields
from snakepit._tools._schemas import keywords, libraries
from snakepit._tools._schemas.keywords import Schema
from snakepit._tools._types import COMPUTED, NO_DEFAULT, Field, Type
from snakepit._values import _models
from snakepit._values._library_forms import has_method

# Inserted definitions can multiply. A parameter that needs more of them allows any value.
_DEFINITIONS_MAX: Final = 500
_NULL: Final[Schema] = {"type": "null"}
# Some APIs of models refuse an array without `items`.
_ARRAY: Final[Schema] = {"type": "array", "items": {}}
_BYTES: Final = (bytes, bytearray, memoryview)
# A subclass comes before its base class.
_SCALARS: Final[dict[type | tuple[type, ...], Schema]] = {
    type(None): _NULL,
    bool: {"type": "boolean"},
    (int, Flag): {"type": "integer"},
    float: {"type": "number"},
    (str, PurePath): {"type": "string"},
    _BYTES: {"type": "string", "contentEncoding": "base64"},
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
    "polars.Series": {"anyOf": [_ARRAY, {"type": "object"}]},
}


class _UnknownError(Exception):
    """Callers may get other JSON than the schema would describe."""


def schema_of_arguments(parameters: list[Field], others: Field | None, *, typed: bool = False) -> Schema:
    """The schema of an object with these parameters. `others` is the parameter `**kwargs`.

    Raises nothing: a parameter whose type cannot be described allows any value.
    """
    builder = _Builder(typed=typed)
    schema = _object(parameters, builder.parameter)
    schema["additionalProperties"] = others is not None and (builder.parameter(others) or True)
    return builder.with_definitions(schema)


def schema_to_check(field: Field, *, typed: bool) -> Schema:
    """The schema of a parameter for the worker's own check. It also allows what the Python client sends."""
    builder = _Builder(typed=typed, is_check=True)
    return builder.with_definitions(builder.parameter(field))


def schema_of_result(parsed: Type, *, typed: bool) -> Schema:
    """The schema of a result in a pool with or without typed results; empty if it is not known."""
    builder = _Builder(typed=typed, is_result=True)
    return builder.with_definitions(builder.parameter(Field("", parsed, parsed)))


class _Builder:
    """Describes the types of one tool. Only recursive types get `definitions`, as few clients follow them."""

    def __init__(self, *, typed: bool, is_result: bool = False, is_check: bool = False) -> None:
        self._typed, self._is_result, self._is_check = typed, is_result, is_check
        self.definitions: dict[str, Schema] = {}
        # The types that are being described, and the names of those that contain themselves.
        self._open: set[object] = set()
        self._names: dict[object, str] = {}
        self._inserted = 0

    def with_definitions(self, schema: Schema) -> Schema:
        """The schema with all that it refers to."""
        return {**schema, "$defs": self.definitions} if self.definitions else schema

    def parameter(self, field: Field) -> Schema:
        """The schema of a parameter of the tool."""
        before = dict(self.definitions), dict(self._names)
        self._open, self._inserted = set(), 0
        try:
            schema = self._field(field)
            # The schema of a library can contain anything, such as an example with NaN.
            json.dumps([schema, self.definitions], allow_nan=False, ensure_ascii=False).encode()
        except Exception:
            # Annotations can run any code, and the tool works without a schema.
            self.definitions, self._names = before
            return keywords.with_description({}, field.description)
        return schema

    def _field(self, field: Field) -> Schema:
        schema = self._type(field.type if self._is_result else field.described or field.type)
        if field.default is None:
            # As in `limit: int = None`.
            schema = _any_of([schema, _NULL])
        schema = keywords.with_description(schema, field.description)
        if field.is_ignored:
            return {**schema, "readOnly": True}
        has_value = field.default is not NO_DEFAULT and field.default is not COMPUTED
        return keywords.with_default(schema, field.default) if has_value else schema

    def _type(self, parsed: Type) -> Schema:
        match parsed.kind:
            case "any" | "unknown":
                return self._type(parsed.args[0]) if parsed.args else {}
            case "annotated":
                # Nothing checks the limits of a result.
                limits = () if self._is_result else parsed.inner[1:]
                own = self._library(parsed.hint) if limits else None
                # pydantic matches its own patterns, in linear time and with another syntax than Python's.
                patterns = not (self._is_check and _pydantic_fields.has_pattern(limits))
                schema = own or keywords.with_limits(self._type(parsed.args[0]), limits, patterns=patterns)
                return keywords.with_description(schema, _pydantic_fields.description_of(parsed.hint))
            case "alias" if parsed.args:
                return self._type(parsed.target())
            case "alias":
                return self._named(parsed, parsed.origin.__name__, lambda: self._type(parsed.target()))
            case "union":
                return _any_of([self._type(member) for member in parsed.args])
            case "literal":
                return keywords.enumeration(parsed.inner)
            case "tuple":
                return _tuple([self._type(item) for item in parsed.args], len(parsed.args))
            case "list":
                is_unique = parsed.cls in (set, frozenset) and not self._is_result
                return {"type": "array", "items": self._type(parsed.args[0])} | (
                    {"uniqueItems": True} if is_unique else {}
                )
            case "map":
                return self._map(*parsed.args)
            case "record" | "model" | "struct":
                return self._with_fields(parsed)
        return self._class(parsed)

    def _map(self, key: Type, item: Type) -> Schema:
        schema: Schema = {"type": "object", "additionalProperties": self._type(item) or True}
        # The keys of JSON are text.
        names = {} if self._is_result else self._type(key)
        if names.get("type") == "integer":
            schema["propertyNames"] = {"pattern": "^-?[0-9]+$"}
        elif names.get("type") == "string" and len(names) > 1 and "contentEncoding" not in names:
            schema["propertyNames"] = names
        return schema

    def _class(self, parsed: Type) -> Schema:
        kind = parsed.origin
        if issubclass(kind, Enum) and not issubclass(kind, Flag):
            values = keywords.enumeration(list(kind))
            return values and {**values, "title": kind.__name__}
        if self._is_result and issubclass(kind, Decimal):
            return {"type": "string"}
        if self._is_check and kind in _BYTES:
            # Nodes have already decoded the Base64 of HTTP and MCP callers.
            return {"type": "bytes"}
        # As a result, another class has its own form, whatever it tells pydantic.
        is_described = not self._is_result or parsed.name.startswith("pydantic")
        if is_described and (schema := self._library(kind)) is not None:
            return schema
        table = _TABLES.get(parsed.name, {})
        return next((schema for base, schema in _SCALARS.items() if issubclass(kind, base)), table)

    def _with_fields(self, parsed: Type) -> Schema:
        kind, is_untyped_result = parsed.origin, self._is_result and not self._typed
        if is_untyped_result and not _has_usual_form(parsed):
            raise _UnknownError
        is_own = not is_untyped_result if parsed.kind == "struct" else self._typed and parsed.is_pydantic
        if parsed.kind == "model" or is_own:
            return self._library(kind) or {}
        return self._named(parsed, kind.__name__, lambda: self._fields(parsed))

    def _fields(self, parsed: Type) -> Schema:
        kind = parsed.origin
        # A class without a docstring gets its signature, or since Python 3.15 a descriptor that computes it.
        text = vars(kind).get("__doc__")
        is_written = isinstance(text, str) and not text.startswith(f"{kind.__name__}(")
        description, texts = _docstrings.parse(str(text) if is_written else "")
        fields = [
            dataclasses.replace(field, description=field.description or texts.get(field.name, ""))
            for field in parsed.fields
            if field.is_sent or not self._is_result
        ]
        schema = {**_object(fields, self._field), "title": kind.__name__}
        if not parsed.is_typed_dict and not self._is_result:
            schema["additionalProperties"] = False
        if parsed.is_named_tuple:
            items = _tuple(list(schema["properties"].values()), len(schema["required"]))
            schema = items if self._is_result else {"anyOf": [schema, items]}
        return keywords.with_description(schema, description)

    def _library(self, hint: Any) -> Schema | None:
        options = {"mode": "serialization", "by_alias": self._typed} if self._is_result else {}
        schema = libraries.schema_of(hint, is_check=self._is_check, **options)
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


def _object(fields: list[Field], describe: Callable[[Field], Schema]) -> Schema:
    return {
        "type": "object",
        "properties": {field.name: describe(field) for field in fields},
        "required": [field.name for field in fields if field.default is NO_DEFAULT],
    }


def _tuple(items: list[Schema], required: int) -> Schema:
    return {**_ARRAY, "prefixItems": items, "minItems": required, "maxItems": len(items)}


def _has_usual_form(parsed: Type) -> bool:
    """Whether `_forms` gives an instance the JSON that the fields of its class describe."""
    if parsed.kind != "model":
        return dataclasses.is_dataclass(parsed.origin) or not has_method(parsed.origin)
    is_overridden = not parsed.origin.model_dump.__module__.startswith("pydantic")
    return not is_overridden and "own_json" not in _models.traits(parsed.origin)


def _any_of(schemas: list[Schema]) -> Schema:
    """The schema of a union, without nested unions and repeated members."""
    if any(schema.keys() <= {"description", "title"} for schema in schemas):
        return {}
    flat: list[Schema] = []
    for schema in schemas:
        is_union = "anyOf" in schema and schema.keys() <= {"anyOf", "description", "title"}
        flat += [member for member in (schema["anyOf"] if is_union else [schema]) if member not in flat]
    return flat[0] if len(flat) == 1 else {"anyOf": flat}
