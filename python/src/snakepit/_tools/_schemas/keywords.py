"""What a schema says in addition to the type: limits, descriptions and defaults."""

from __future__ import annotations

import base64
import json
import math
import re
from collections.abc import Iterator, Sequence
from datetime import timedelta
from decimal import Decimal
from typing import Any, Final

from snakepit._values import _encoding
from snakepit.errors import Invalid

Schema = dict[str, Any]

SECONDS: Final = "seconds"
# A larger default is no help for a reader, and a model would pay for it in each request.
_DEFAULT_BYTES_MAX: Final = 1024
_NUMBERS: Final = {
    "ge": "minimum",
    "gt": "exclusiveMinimum",
    "le": "maximum",
    "lt": "exclusiveMaximum",
    "multiple_of": "multipleOf",
}
# The keyword for each limit, by JSON type. pydantic, annotated_types and msgspec use the same attributes.
_LIMITS: Final[dict[str, dict[str, str]]] = {
    "integer": _NUMBERS,
    "number": _NUMBERS,
    "string": {"min_length": "minLength", "max_length": "maxLength", "pattern": "pattern"},
    "array": {"min_length": "minItems", "max_length": "maxItems"},
    "object": {"min_length": "minProperties", "max_length": "maxProperties"},
}
_TYPES: Final[dict[type, str]] = {str: "string", bool: "boolean", int: "integer", float: "number"}


def with_limits(schema: Schema, metadata: Sequence[Any], *, patterns: bool = True) -> Schema:
    """Add the limits of the objects inside an `Annotated`. In a union, they apply to each member."""
    if "anyOf" in schema:
        members = [with_limits(member, metadata, patterns=patterns) for member in schema["anyOf"]]
        return {**schema, "anyOf": members}
    limits: Schema = {}
    for item in _flatten(metadata):
        for attribute, keyword in _LIMITS.get(str(schema.get("type")), {}).items():
            given = getattr(item, attribute, None)
            limit = _pattern(given) if keyword == "pattern" else _number(given)
            if limit is not None and (patterns or keyword != "pattern"):
                limits[keyword] = limit
    return {**schema, **(as_base64(limits) if "contentEncoding" in schema else limits)}


def as_base64(schema: Schema) -> Schema:
    """The schema of the Base64 text for bytes with these limits. Three bytes become four characters."""
    lengths = {key: math.ceil(limit / 3) * 4 for key, limit in schema.items() if key.endswith("Length")}
    others = {key: value for key, value in schema.items() if key not in ("format", "pattern")}
    return {**others, **lengths, "contentEncoding": "base64"}


def with_description(schema: Schema, text: str) -> Schema:
    """Add a description. It replaces that of the type, but keeps a unit."""
    if not text:
        return schema
    unit = f"({SECONDS})"
    has_unit = schema.get("description") == SECONDS or schema.get("description", "").endswith(unit)
    return {**schema, "description": f"{text} {unit}" if has_unit and SECONDS not in text else text}


def with_default(schema: Schema, default: object) -> Schema:
    """Add a default, if it is small and JSON can express it."""
    values = json_values([default])
    is_small = values is not None and len(json.dumps(values)) <= _DEFAULT_BYTES_MAX
    return {**schema, "default": values[0]} if values and is_small else schema


def enumeration(members: Sequence[object]) -> Schema:
    """The schema that allows only these values."""
    values = json_values(members)
    if not values or any(isinstance(member, bytes) for member in members):
        return {}
    kinds = {_TYPES.get(type(value)) for value in values}
    return {"type": kinds.pop(), "enum": values} if len(kinds) == 1 and all(kinds) else {"enum": values}


def json_values(values: Sequence[object]) -> list[Any] | None:
    """Values as a caller writes them in JSON; None if one of them has no such form."""
    plain = [base64.b64encode(value).decode() if isinstance(value, bytes) else value for value in values]
    try:
        text = _encoding.encode_json(plain)
    except Invalid:
        return None
    # NaN and nested bytes have markers that only Snakepit knows.
    return None if b'"__snakepit_' in text else list(json.loads(text))


def _flatten(metadata: Sequence[Any]) -> Iterator[Any]:
    """The objects that can have limits. A `Field` of pydantic keeps them in a list."""
    for item in metadata:
        inner = getattr(item, "metadata", None)
        yield from inner if isinstance(inner, list) else (item,)


def _number(limit: object) -> int | float | None:
    """A limit as a number of JSON; None for others, such as dates."""
    if isinstance(limit, timedelta):
        return limit.total_seconds()
    if isinstance(limit, int):
        return int(limit)
    return float(limit) if isinstance(limit, (float, Decimal)) and math.isfinite(limit) else None


def _pattern(limit: object) -> str | None:
    if isinstance(limit, re.Pattern):
        # A schema has no place for flags. Without them, the pattern would refuse valid text.
        limit = limit.pattern if limit.flags == re.UNICODE else None
    return limit if isinstance(limit, str) else None
