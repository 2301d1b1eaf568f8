"""Decides what becomes of a table that its library would misread, or that can't equal its JSON.

An argument is corrected or rejected. A result is corrected or reported. But inside a job, a result stays as
its library guesses it, because the job may have stored steps whose keys were computed from that guess.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Final, Literal

from snakepit._running import current, workflow_body
from snakepit._tools import _table_changes, _table_json

# What a table is to the code that reads it. No stored step depends on the guess for an `exact result`:
# it is a tool's own before it is sent, or it is in a pydantic model, where tables were never guessed.
Role = Literal["argument", "result", "exact result"]


@dataclass(slots=True)
class Corrections:
    """The parts of a job's arguments that their library would misread."""

    parts: list[str] = field(default_factory=list)


# Set while the arguments of a job are read.
corrections: Final[ContextVar[Corrections | None]] = ContextVar("snakepit_corrections", default=None)
_is_as_before: Final = ContextVar("snakepit_tables_as_before", default=False)
_source: Final = ContextVar("snakepit_table_source", default="a result")


@contextlib.contextmanager
def reading(source: str) -> Iterator[None]:
    """Name the result that is being read, for warnings. Without a name, there are none."""
    token = _source.set(source)
    try:
        yield
    finally:
        _source.reset(token)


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


def is_in_job() -> bool:
    """Whether the caller can pass what it reads to stored steps."""
    return workflow_body.get() is not None or ((call := current.get()) is not None and call.job is not None)


def read(role: Role, name: str, value: Any) -> Any:
    """Create the table whose class has this name. Raises ValueError, or whatever its library raises."""
    if role == "argument":
        return _table_json.infer(name, value) if is_as_before() else _read_argument(name, value)
    source = _source.get()
    try:
        table, corrected, lossy = _table_json.read(name, value)
    except ValueError:
        if (table := _inferred(name, value)) is None:
            raise
        _table_changes.warn_of_all(source)
        return table
    if corrected and role == "result" and (is_as_before() or is_in_job()):
        inferred = _table_json.infer(name, value) if is_as_before() else _inferred(name, value)
        if inferred is not None:
            _table_changes.warn(table, corrected, source)
            return inferred
    _table_changes.warn(table, lossy, source)
    return table


def _read_argument(name: str, value: Any) -> Any:
    found = corrections.get()
    try:
        table, corrected, lossy = _table_json.read(name, value)
    except Exception:
        # The job may have stored steps for the library's guess.
        if found is not None and _inferred(name, value) is not None:
            found.parts.append("its layout")
        raise
    if corrected and found is not None:
        found.parts.append(_table_changes.describe(table, corrected))
    if lossy:
        subject = f"the column {table.columns[lossy[0]]!r}" if name.endswith("DataFrame") else "it"
        raise ValueError(f"{subject} has values that no single dtype can hold, so some would change")
    return table


def _inferred(name: str, value: Any) -> Any:
    """The library's guess; None if it rejects this JSON."""
    try:
        return _table_json.infer(name, value)
    except Exception:
        return None
