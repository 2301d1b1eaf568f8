"""Converts only the parts of a Python value that lack their annotated types, such as a dict for a class."""

from __future__ import annotations

import contextlib
import copy
import functools
import operator
from collections import deque
from collections.abc import Collection, Mapping
from itertools import chain, repeat
from typing import Any

from snakepit._tools import _arrays, _completion, _details
from snakepit._tools._conversion import Reader, read_item
from snakepit._tools._readers import strict_reader
from snakepit._tools._records import RecordClass, is_same, record_class
from snakepit._tools._types import NO_DEFAULT, Field, Type
from snakepit._values import _encoding
from snakepit._values._misfit import MisfitError


def fits(parsed: Type, value: Any) -> bool:
    """Whether a type checker would accept a value for an annotation. No validator runs."""
    if type(value) is parsed.hint and parsed.kind in ("class", "model"):
        return True
    match parsed.kind:
        case "any" | "unknown":
            return True
        case "annotated" | "alias" | "union":
            return any(fits(choice, value) for choice in parsed.choices)
        case "literal":
            return any(is_same(value, constant) for constant in parsed.inner)
        case "list":
            return isinstance(value, parsed.origin) and _all_fit(parsed.args[0], value)
        case "tuple":
            is_tuple = isinstance(value, tuple) and len(value) == len(parsed.args)
            return is_tuple and all(map(fits, parsed.args, value))
        case "map":
            key, item = parsed.args
            return (
                isinstance(value, parsed.origin) and _all_fit(key, value) and _all_fit(item, value.values())
            )
        case "record" | "struct" if not parsed.is_pydantic:
            return isinstance(value, parsed.cls) and all(map(_field_fits, parsed.fields, repeat(value)))
        case "array" if dtype := _arrays.dtype_of(parsed):
            return isinstance(value, parsed.origin) and value.dtype.type is dtype
    try:
        return isinstance(value, (float, int) if parsed.origin is float else parsed.origin)
    except TypeError:
        return True  # A protocol can't be checked.


def _all_fit(parsed: Type, items: Any) -> bool:
    if parsed.kind == "any" or not isinstance(items, Collection):
        return True
    if parsed.kind in ("class", "model", "map") and {parsed.origin}.issuperset(map(type, items)):
        if parsed.kind != "map":
            return True
        if parsed.origin is dict:
            keys, values = [*chain(*items)], [*chain(*map(dict.values, items))]
            return _all_fit(parsed.args[0], keys) and _all_fit(parsed.args[1], values)
    if parsed.kind == "record" and len(items) >= _encoding.BULK_ITEMS_MIN and _columns_fit(parsed, items):
        return True
    return all(map(fits, repeat(parsed), items))


def _columns_fit(parsed: Type, items: Collection[Any]) -> bool:
    """Whether all are data classes whose fields have exactly their annotated classes."""
    record = record_class(parsed.cls) if set(map(type, items)) == {parsed.cls} else None
    if record is None or not record.is_simple or not record.are_whole(maps := list(map(vars, items))):
        return False
    columns = ((it.type, map(operator.itemgetter(it.attribute), maps)) for it in parsed.fields if it.is_sent)
    return all(field.kind == "class" and set(map(type, column)) == {field.hint} for field, column in columns)


def _field_fits(field: Field, value: Any) -> bool:
    if isinstance(value, dict):
        return fits(field.type, value[field.name]) if field.name in value else field.default is not NO_DEFAULT
    item = getattr(value, field.attribute, field.default) if field.is_sent else field.default
    return item is field.default or type(item).__name__ == "UnsetType" or fits(field.type, item)


def conform(parsed: Type, value: Any) -> Any:
    """A value of this type, whose fitting parts are the original ones. Raises MisfitError or Invalid."""
    if fits(parsed, value):
        return value
    choices = [choice for choice in parsed.choices if choice.hint is not type(None)]
    with contextlib.suppress(MisfitError, TypeError):
        if len(choices) == 1 and fits(parsed, conformed := _conform_parts(choices[0], value)):
            return conformed
    converted = reader_of(parsed)(_encoding.as_received(value, _encoding.mark_array))
    details = _details.describe_result(value, parsed)
    return _completion.complete_result(converted, details) if details else converted


def conform_fields(record: RecordClass, fields: dict[str, Any]) -> dict[str, Any]:
    """Attributes for a class, with the types that it declares."""
    conformed = dict(fields)
    for name, field in record.fields.items():
        default = field.info.default if record.is_model else field.default
        if name in fields and not is_same(fields[name], default):
            conformed[name] = read_item(functools.partial(conform, field.type), name, fields[name])
    return conformed


def _conform_parts(parsed: Type, value: Any) -> Any:
    """A container or record with conformed parts. Any other value stays unchanged."""
    if parsed.kind in ("list", "tuple") and isinstance(value, list | tuple | deque):
        return parsed.cls(conform(parsed.at(n), item) for n, item in enumerate(value))
    if parsed.kind == "map" and isinstance(value, Mapping):
        return parsed.cls(
            {conform(parsed.args[0], key): conform(parsed.args[1], it) for key, it in value.items()}
        )
    if parsed.is_typed_dict and isinstance(value, dict):
        return {key: conform(parsed.at(str(key)), item) for key, item in value.items()}
    kind: Any = type(value)
    if parsed.sent is not None and isinstance(value, parsed.cls) and (record := record_class(kind)):
        value = copy.copy(value)
        for name, item in conform_fields(record, record.split(value)[0]).items():
            record.put(value, name, item)
    return value


@functools.lru_cache(maxsize=1024)
def reader_of(parsed: Type) -> Reader:
    """The `strict_reader` of a type, which is slow to make."""
    return strict_reader(parsed)
