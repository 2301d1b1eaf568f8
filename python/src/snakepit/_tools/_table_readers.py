"""Creates a table from JSON that has no description in `_descriptions`, as those of other languages do.

Each cell equals the JSON's, or the table is refused. Jobs that began before 0.11.0 are the exception: their
results stay as the library guesses them, because the keys of their stored steps depend on that guess.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from contextvars import ContextVar
from typing import Any, Final, Literal

from snakepit._running import current, has_safe_defaults
from snakepit._tools import _former_tables, _table_json
from snakepit._values import _table_types

# What a table is to a job that began before 0.11.0. No stored step depends on the guess for an
# `exact result`: it is a tool's own before it is sent, or it is in a pydantic model.
Role = Literal["argument", "result", "exact result"]

# While the arguments of such a job are read, this collects the parts that their library would misread.
corrections: Final[ContextVar[list[str] | None]] = ContextVar("snakepit_corrections", default=None)
_is_as_before: Final = ContextVar("snakepit_tables_as_before", default=False)


@contextlib.contextmanager
def as_before() -> Iterator[None]:
    """Read or reject tables as their library does, for the stored steps that depend on its guess."""
    token = _is_as_before.set(True)
    try:
        yield
    finally:
        _is_as_before.reset(token)


def is_as_before() -> bool:
    """Whether the caller is inside `as_before`."""
    return _is_as_before.get()


def read(role: Role, name: str, value: Any) -> Any:
    """Create the table whose class has this name. Raises ValueError, or whatever its library raises."""
    if given := _table_types.name_of(value):
        if given != name:
            raise ValueError(f"it is a {given}")
        return value
    if (table := _former_tables.read(name, value)) is not None:
        return table
    if role != "argument" and (is_as_before() or not has_safe_defaults()):
        return _read_earlier_result(role, name, value)
    return _table_json.infer(name, value) if is_as_before() else _read_exactly(name, value)


def _read_exactly(name: str, value: Any) -> Any:
    found = corrections.get()
    try:
        table, corrected, lossy = _table_json.read(name, value)
    except Exception:
        # The job may have stored steps for the library's guess.
        if found is not None and _inferred(name, value) is not None:
            found.append("its layout")
        raise
    if corrected and found is not None:
        found.append(_part(table, corrected[0]))
    if lossy:
        raise ValueError(
            f"{_part(table, lossy[0])} has values that no single dtype can hold, so some would change"
        )
    return table


def _part(table: Any, position: int | None) -> str:
    if position is None:
        return "the labels"
    # The worker's log must not have data of a sealed session, and the names of columns can be data.
    is_named = hasattr(table, "columns") and not ((call := current.get()) is not None and call.is_sealed)
    return f"the column {table.columns[position] if is_named else position!r}"


def _read_earlier_result(role: Role, name: str, value: Any) -> Any:
    try:
        table, corrected, _ = _table_json.read(name, value)
    except ValueError:
        if (table := _inferred(name, value)) is None:
            raise
        return table
    if not corrected or role != "result":
        return table
    inferred = _table_json.infer(name, value) if is_as_before() else _inferred(name, value)
    return table if inferred is None else inferred


def _inferred(name: str, value: Any) -> Any:
    """The library's guess; None if it rejects this JSON."""
    try:
        return _table_json.infer(name, value)
    except Exception:
        return None
