"""Decides what becomes of a table that its library would misread, or that can't equal its JSON.

An argument is corrected or rejected. A result is corrected or reported. But inside a job, a result stays as
earlier releases read it, because the job may have passed it to a step, which is found by its arguments.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Final, Literal

from snakepit._running import current, workflow_body
from snakepit._tools import _table_changes, _table_json

# What a table is to the code that reads it. An `outgoing` one is a tool's own result, before it is sent.
Role = Literal["argument", "result", "outgoing"]


@dataclass(slots=True)
class Corrections:
    """The parts of a job's arguments that earlier releases read differently."""

    # Whether to read them as those releases did.
    are_undone: bool = False
    parts: list[str] = field(default_factory=list)


# Set while the arguments of a job are read.
corrections: Final[ContextVar[Corrections | None]] = ContextVar("snakepit_corrections", default=None)
_source: Final = ContextVar("snakepit_table_source", default="a result")


@contextlib.contextmanager
def reading(source: str) -> Iterator[None]:
    """Name the result that is being read, for warnings. Without a name, there are none."""
    token = _source.set(source)
    try:
        yield
    finally:
        _source.reset(token)


def is_in_job() -> bool:
    """Whether the caller can pass what it reads to stored steps."""
    return workflow_body.get() is not None or ((call := current.get()) is not None and call.job is not None)


def read(role: Role, name: str, value: Any) -> Any:
    """Create the table whose class has this name. Raises ValueError, or whatever its library raises."""
    if role == "argument":
        return _read_argument(name, value)
    source = _source.get()
    try:
        table, corrected, lossy = _table_json.read(name, value)
    except ValueError:
        if (table := _inferred(name, value)) is None:
            raise
        _table_changes.warn_of_all(source)
        return table
    if corrected and role == "result" and is_in_job() and (as_before := _inferred(name, value)) is not None:
        _table_changes.warn(table, corrected, source)
        return as_before
    _table_changes.warn(table, lossy, source)
    return table


def _read_argument(name: str, value: Any) -> Any:
    found = corrections.get()
    if found is not None and found.are_undone and (table := _inferred(name, value)) is not None:
        return table
    parts = "its layout"
    try:
        table, corrected, lossy = _table_json.read(name, value)
        parts = _table_changes.describe(table, corrected)
    finally:
        # Earlier releases accepted some tables that are rejected now.
        if parts and found is not None:
            found.parts.append(parts)
    if lossy:
        subject = f"the column {table.columns[lossy[0]]!r}" if name.endswith("DataFrame") else "it"
        raise ValueError(f"{subject} has values that no single dtype can hold, so some would change")
    return table


def _inferred(name: str, value: Any) -> Any:
    """The table of earlier releases; None if they rejected this JSON."""
    try:
        return _table_json.infer(name, value)
    except Exception:
        return None
