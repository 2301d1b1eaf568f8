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
# The titles of the columns of each class. Other objects have one column.
_TITLES: Final = {
    "SessionInfo": ["id", "variables", "updates", "metadata", "created", "expires"],
    "Variable": ["name", "value", "type", "version", "changed"],
    "Version": ["version", "value", "time", "who", "tool", "kind"],
    "LogEvent": ["position", "time", "session", "event", "who", "tool", "fields"],
    "JobStatus": ["id", "tool", "state", "attempt", "submitted", "reason"],
    "Program": ["id", "value", "version"],
}
# Where the value of a column is, unless its title names the attribute.
_PATHS: Final = {
    "SessionInfo": {"created": "created_at", "expires": "expires_at"},
    "Variable": {"changed": "updated_at"},
    "Version": {"tool": "cause.tool"},
    "LogEvent": {"session": "session_id", "event": "kind", "who": "cause.principal", "tool": "cause.tool"},
    "JobStatus": {"submitted": "submitted_at"},
}


def table(items: Iterable[Any]) -> str:
    """The first items as an HTML table. All text is escaped."""
    rows = list(islice(items, ROWS_MAX + 1))
    kind = type(rows[0]).__name__ if rows else ""
    titles, paths = _TITLES.get(kind, []), _PATHS.get(kind, {})
    cells = [[attrgetter(paths.get(title, title))(row) for title in titles] or [row] for row in rows]
    return render(titles, cells)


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
