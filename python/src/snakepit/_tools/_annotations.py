"""Converts the arguments of a tool to the types of its annotations. The reverse of `_forms`.

Values stay unchanged if they already have the type, or if the annotation is not known here.
"""

from __future__ import annotations

import dataclasses
import functools
import inspect
import sys
import typing
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from ipaddress import IPv4Address, IPv6Address
from pathlib import PurePath
from typing import Any, Final
from uuid import UUID

from snakepit._tools import _pydantic_fields, _scalars, _table_readers, _unions
from snakepit._tools._callables import parameters_of
from snakepit._tools._conversion import UNIONS, Reader, checked, read_item, validator
from snakepit._tools._scalars import LenientReader, ListReader, MapReader
from snakepit._tools._tool import hints_of
from snakepit._values import _dates
from snakepit._values._forms import MisfitError

_CONSTRUCTED: Final = (Enum, UUID, PurePath, IPv4Address, IPv6Address)
_LISTS: Final = (list, Sequence, tuple, set, frozenset, deque)


def parameter_readers(function: Callable[..., Any]) -> dict[str, Reader]:
    """The functions that convert arguments to their annotated types, by name. Omits unchanged arguments.

    The functions raise MisfitError.
    """
    parameters = {} if isinstance(function, type) else parameters_of(function)
    readers: dict[str, Reader] = {}
    for name, hint in hints_of(function, extras=True).items():
        if name != "return" and (reader := _parameter_reader(parameters.get(name), hint)) is not None:
            readers[name] = reader
    return readers


def _parameter_reader(parameter: inspect.Parameter | None, hint: Any) -> Reader | None:
    if parameter is None:
        return reader_of(hint)
    reader = reader_of(_pydantic_fields.annotated(parameter, hint))
    if reader is not None and parameter.default is None:
        reader = _optional(reader)
    field = _pydantic_fields.field_with_default(parameter, hint)
    return reader if field is None else _pydantic_fields.FieldReader(reader, field)


def reader_of(hint: Any) -> Reader | None:
    """The function that converts a value to this type; None if the value stays unchanged."""
    origin, inner = typing.get_origin(hint) or hint, typing.get_args(hint)
    if origin is typing.Annotated:
        adapter = _pydantic_fields.checking_adapter(hint)
        return checked(inner[0], validator(adapter.validate_python)) if adapter else reader_of(inner[0])
    if origin in UNIONS:
        return _unions.reader_of(inner, _exact_reader_of if datetime in inner else reader_of)
    if origin in _LISTS:
        return _list(list if origin is Sequence else origin, inner)
    if origin in (dict, Mapping):
        return _map(*inner) if inner else None
    return _class(origin) if isinstance(origin, type) else None


def _exact_reader_of(hint: Any) -> Reader | None:
    """The same for a member of a union with `datetime`, where a date with a time must not become a date."""
    return checked(date, date.fromisoformat) if hint is date else reader_of(hint)


def _optional(reader: Reader) -> Reader:
    return lambda value: None if value is None else reader(value)


def _class(kind: Any) -> Reader | None:
    if kind in _scalars.READERS:
        return _scalars.READERS[kind]
    if hasattr(kind, "model_validate"):
        return checked(kind, validator(kind.model_validate))
    if dataclasses.is_dataclass(kind) or (issubclass(kind, tuple) and hasattr(kind, "_fields")):
        return functools.partial(_from_fields, kind)
    if isinstance(getattr(kind, "__attrs_attrs__", None), tuple):
        return functools.partial(_from_fields, kind)
    if isinstance(getattr(kind, "__struct_encode_fields__", None), tuple):
        # A class of msgspec can only exist if it is imported.
        convert = sys.modules["msgspec"].convert
        return checked(kind, lambda value: convert(value, kind, str_keys=True))
    if issubclass(kind, Enum) and issubclass(kind, int):
        return checked(kind, lambda value: kind(_scalars.READERS[int](value)))
    if issubclass(kind, _CONSTRUCTED):
        return checked(kind, kind)
    if issubclass(kind, Decimal):
        # Use the digits of a float, not its exact binary value.
        return checked(kind, lambda value: kind(str(value)))
    if issubclass(kind, timedelta):
        return checked(kind, lambda value: kind(seconds=value))
    if kind is date:
        return checked(kind, _dates.read_date)
    if issubclass(kind, datetime):
        return checked(kind, functools.partial(_dates.read_datetime, kind))
    if issubclass(kind, (date, time)):
        return checked(kind, kind.fromisoformat)
    return _table_readers.reader_of(kind)


def _from_fields(kind: Any, value: Any) -> Any:
    """Create a dataclass or an object of attrs from a map, or a named tuple from a map or list."""
    names = getattr(kind, "_fields", None)
    if names is not None and isinstance(value, list):
        value = dict(zip(names, value, strict=False))
    if not isinstance(value, dict):
        raise MisfitError(f"is not a valid {kind.__name__}: it is a {type(value).__name__}")
    readers = _field_readers(kind)
    # attrs removes the underscore of a private field from the name of its argument.
    fields = {field.name: field for field in _fields_of(kind)}
    arguments = {
        getattr(fields.get(name), "alias", None) or name: read_item(readers.get(name), name, item)
        for name, item in value.items()
        if name not in fields or fields[name].init
    }
    return checked(kind, lambda arguments: kind(**arguments))(arguments)


def _fields_of(kind: Any) -> Sequence[Any]:
    """The fields of a dataclass or a class of attrs. Named tuples need none."""
    if dataclasses.is_dataclass(kind):
        return dataclasses.fields(kind)
    return getattr(kind, "__attrs_attrs__", ())


@functools.cache
def _field_readers(kind: Any) -> dict[str, Reader]:
    # Created for the first value, because a class can contain itself.
    return parameter_readers(kind)


def _list(kind: Any, inner: tuple[Any, ...]) -> Reader | None:
    readers = [reader_of(hint) for hint in inner if hint is not ...]
    if kind is list and not any(readers):
        return None
    if kind is list and isinstance(readers[0], LenientReader):
        return ListReader(readers[0])
    is_fixed_tuple = kind is tuple and len(readers) == len(inner) > 0

    def read(value: Any) -> Any:
        if not isinstance(value, (list, tuple)):
            raise MisfitError(f"is a {type(value).__name__}, not a list")
        each = readers if is_fixed_tuple else (readers or [None]) * len(value)
        if len(each) != len(value):
            raise MisfitError(f"has {len(value)} items, not {len(each)}")
        return checked(kind, kind)([read_item(each[n], n, item) for n, item in enumerate(value)])

    return read


def _map(key: Any, item: Any) -> Reader | None:
    # JSON keys are text.
    key_reader = checked(key, key) if key in (int, float) else reader_of(key)
    item_reader = reader_of(item)
    if key_reader is None and item_reader is None:
        return None
    if key_reader is None and isinstance(item_reader, LenientReader):
        return MapReader(item_reader)

    def read(value: Any) -> Any:
        if not isinstance(value, dict):
            raise MisfitError(f"is a {type(value).__name__}, not a map")
        return {
            read_item(key_reader, name, name): read_item(item_reader, name, item)
            for name, item in value.items()
        }

    return read
