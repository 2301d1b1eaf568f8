"""Converts values to types, and reports the place and the reason if a type refuses one."""

from __future__ import annotations

import functools
import inspect
import types
import typing
from collections.abc import Callable
from typing import Any, Final

from snakepit._values._misfit import MisfitError

# Converts a value to a type. Raises MisfitError.
Reader = Callable[[Any], Any]

UNIONS: Final = (typing.Union, types.UnionType)


def checked(kind: Any, make: Reader) -> Reader:
    """A reader that calls a constructor or validator of `kind`."""

    def read(value: Any) -> Any:
        try:
            return make(value)
        except Exception as error:
            raise MisfitError(f"is not a valid {_name(kind)}: {_reason(error)}") from error

    return read


def _name(hint: Any) -> str:
    """The name of an annotation for messages."""
    if typing.get_origin(hint) in UNIONS:
        return " | ".join(map(_name, typing.get_args(hint)))
    return hint.__name__ if isinstance(hint, type) else str(hint)


def _reason(error: Exception) -> str:
    """The reason why a type refuses a value. For pydantic's errors, only the fields and their messages."""
    if not callable(get_errors := getattr(error, "errors", None)):
        return str(error)
    faults = [(".".join(map(str, fault["loc"])), fault["msg"]) for fault in get_errors()]
    return ", ".join(f"{position}: {fault}" if position else fault for position, fault in faults)


def validator(validate: Callable[..., Any]) -> Reader:
    """A validator of pydantic that also accepts field names if the model has aliases."""
    if "by_name" in inspect.signature(validate).parameters:
        return functools.partial(validate, by_alias=True, by_name=True)
    return validate


def read_item(reader: Reader | None, position: int | str, item: Any) -> Any:
    """Convert an item of a list or map. An error contains its position."""
    if reader is None:
        return item
    try:
        return reader(item)
    except MisfitError as error:
        error.add_step(position)
        raise
