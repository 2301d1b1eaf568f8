"""Converts values to types, and reports the place and the reason if a type refuses one."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from snakepit._tools._types import Type
from snakepit._values._misfit import MisfitError

# Converts a value to a type. Raises MisfitError.
Reader = Callable[[Any], Any]


def checked(kind: Any, make: Reader) -> Reader:
    """A reader that calls a constructor or validator of `kind`."""

    def read(value: Any) -> Any:
        try:
            return make(value)
        except Exception as error:
            raise MisfitError(f"is not a valid {_name(kind)}: {reason(error)}") from error

    return read


def _name(hint: Any) -> str:
    """The name of an annotation for messages."""
    if isinstance(hint, Type):
        return " | ".join(map(_name, hint.args)) if hint.kind == "union" else _name(hint.hint)
    return hint.__name__ if isinstance(hint, type) else str(hint)


def reason(error: Exception) -> str:
    """The reason why a type refuses a value. For pydantic's errors, only the fields and their messages."""
    if not callable(get_errors := getattr(error, "errors", None)):
        return str(error)
    faults = [(".".join(map(str, fault["loc"])), fault["msg"]) for fault in get_errors()]
    return ", ".join(f"{position}: {fault}" if position else fault for position, fault in faults)


def read_item(reader: Reader | None, position: int | str, item: Any) -> Any:
    """Convert an item of a list or map. An error contains its position."""
    if reader is None:
        return item
    try:
        return reader(item)
    except MisfitError as error:
        error.add_step(position)
        raise


def unchanged(value: Any) -> Any:
    """The reader of a type that needs no conversion."""
    return value


def first_of(*readers: Reader) -> Reader:
    """A reader that tries several. If all of them refuse a value, it has the error of the first."""

    def read(value: Any) -> Any:
        errors = []
        for reader in readers:
            try:
                return reader(value)
            except MisfitError as error:
                errors.append(error)
        raise errors[0]

    return read


def map_parts(value: list[Any] | dict[str, Any], convert: Callable[[Any, Any], Any]) -> Any:
    """A list or map with converted items. `convert` gets the index or key, and the item."""
    if isinstance(value, dict):
        return {key: convert(key, item) for key, item in value.items()}
    return [convert(n, item) for n, item in enumerate(value)]
