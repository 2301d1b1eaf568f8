"""Checks that an object which a strict reader has created is the one that was sent."""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import functools
import sys
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from snakepit._tools import _arrays
from snakepit._tools._conversion import Reader, read_item, unchanged
from snakepit._tools._types import is_model
from snakepit._values import _encoding, _forms, _models
from snakepit._values._misfit import MisfitError


def is_sent_as(converted: Any, value: Any) -> bool:
    """Whether an object has this JSON value, in a pool with or without typed results."""
    # Arrays and tables raise various errors when they are compared.
    with contextlib.suppress(Exception):
        if any(form == value for form in _typed_form(converted)):
            return True
    with contextlib.suppress(Exception):
        return bool(_encoding.decode_json(_encoding.encode_json(converted)) == value)
    return False


def unaltered(
    reader: Reader, prepare: Reader = unchanged, has_code: Callable[[Any], bool] = lambda _: True
) -> Reader:
    """The same reader for a class whose validators the sender has run on the value already."""

    def read(value: Any) -> Any:
        given = prepare(value)
        # Such code may also change its input in place.
        converted = reader(copy.deepcopy(given) if has_code(given) else given)
        if not is_sent_as(converted, value):
            try:
                _compare(given, converted)
            except MisfitError:
                if not any(_is_same(value, form) for form in _typed_form(converted)):
                    raise
        return converted

    return read


def _typed_form(value: Any) -> Iterator[Any]:
    """What a pool with typed results sends for an object of pydantic or msgspec."""
    with contextlib.suppress(Exception):
        if hasattr(kind := type(value), "__pydantic_serializer__"):
            yield _models.json_form(kind, value, _forms.form)
        elif hasattr(kind, "__struct_fields__"):
            yield struct_form(value)


def struct_form(value: Any) -> Any:
    """The JSON that msgspec makes of a value, but with bytes as they are."""
    to_builtins = sys.modules["msgspec"].to_builtins
    return to_builtins(value, builtin_types=(bytes, bytearray), str_keys=True, enc_hook=_forms.form)


def _is_same(sent: Any, converted: Any) -> bool:
    try:
        _compare(sent, converted, any_order=True)
    except MisfitError:
        return False
    return True


def _compare(sent: Any, converted: Any, *, any_order: bool = False) -> None:
    """Raise MisfitError if a part of the value has changed. Fields with defaults may have been added.

    `any_order` is for the JSON of libraries, which do not sort sets.
    """
    is_map = isinstance(converted, Mapping)
    if isinstance(sent, dict) and is_map and all(isinstance(key, str) for key in converted):
        if lost := sent.keys() - converted.keys():
            raise MisfitError(f"would lose its field {min(lost)}", "name its exact class in the annotation")
        parts = [(key, item, converted[key]) for key, item in sent.items()]
    elif isinstance(sent, dict) and is_map and len(sent) == len(converted):
        parts = list(zip(sent, sent.values(), converted.values(), strict=True))
    elif isinstance(sent, list) and isinstance(converted, (list, tuple)) and len(sent) == len(converted):
        if any_order and sorted(map(repr, sent)) == sorted(map(repr, converted)):
            return None
        parts = list(zip(range(len(sent)), sent, converted, strict=True))
    elif (
        is_model(type(converted))
        or dataclasses.is_dataclass(converted)
        or hasattr(converted, "__struct_fields__")
    ):
        return _compare(sent, _forms.form(converted))
    # pydantic does not convert defaults, so the sender can have 0 for a Decimal.
    elif (
        sent is converted
        or is_sent_as(converted, sent)
        or _arrays.is_table_of(converted, sent)
        or str(sent) == str(converted)
    ):
        return None
    # A field such as `Base64Bytes` can be sent as bytes or as text.
    elif isinstance(sent, str) and isinstance(converted, bytes):
        return _compare(sent.encode(), converted)
    else:
        hint = "let its validators and __post_init__ leave valid values as they are"
        raise MisfitError("changes when its class is created again", hint)
    for key, item, other in parts:
        read_item(functools.partial(_compare, item, any_order=any_order), key, other)
    return None
