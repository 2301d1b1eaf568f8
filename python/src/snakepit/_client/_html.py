"""Shows sessions, variables, versions and events as tables in notebooks."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from html import escape
from itertools import islice
from operator import attrgetter
from typing import Any, Final

ROWS_MAX: Final = 100
_CELL_CHARS_MAX: Final = 200
# The columns of each class: the title, and where the value is. Other objects have one column.
_COLUMNS: Final[dict[str, dict[str, str]]] = {
    "SessionInfo": {
        "id": "id",
        "variables": "variables",
        "updates": "updates",
        "metadata": "metadata",
        "created": "created_at",
        "expires": "expires_at",
    },
    "Variable": {
        "name": "name",
        "value": "value",
        "type": "type",
        "version": "version",
        "changed": "updated_at",
    },
    "Version": {
        "version": "version",
        "value": "value",
        "time": "time",
        "who": "who",
        "tool": "cause.tool",
        "kind": "kind",
    },
    "LogEvent": {
        "position": "position",
        "time": "time",
        "session": "session_id",
        "event": "kind",
        "who": "cause.principal",
        "tool": "cause.tool",
        "fields": "fields",
    },
    "JobStatus": {
        "id": "id",
        "tool": "tool",
        "state": "state",
        "attempt": "attempt",
        "submitted": "submitted_at",
        "reason": "reason",
    },
    "Program": {"id": "id", "value": "value", "version": "version"},
}


def table(items: Iterable[Any]) -> str:
    """The first items as an HTML table. All text is escaped."""
    rows = list(islice(items, ROWS_MAX + 1))
    columns = _COLUMNS.get(type(rows[0]).__name__, {}) if rows else {}
    cells = [[attrgetter(path)(row) for path in columns.values()] if columns else [row] for row in rows]
    return render(list(columns), cells)


def render(titles: list[str], rows: list[list[Any]]) -> str:
    """An HTML table. It has ROWS_MAX rows at most, and says if there are more."""
    if not rows:
        return "<p>empty</p>"
    head = "".join(f"<th>{escape(title)}</th>" for title in titles)
    body = "".join(f"<tr>{''.join(map(_cell, row))}</tr>" for row in rows[:ROWS_MAX])
    more = f"<p>There are more than {ROWS_MAX} rows.</p>" if len(rows) > ROWS_MAX else ""
    return f"<table><thead><tr>{head}</tr></thead><tbody>{body}</tbody></table>{more}"


def _cell(value: Any) -> str:
    text = f"{value:%Y-%m-%d %H:%M:%S}" if isinstance(value, datetime) else str(value)
    if len(text) > _CELL_CHARS_MAX:
        text = f"{text[: _CELL_CHARS_MAX - 1]}…"
    return f"<td>{escape(text)}</td>"
