"""The tool for the jobs of the random life."""

from __future__ import annotations

from snakepit import Transaction, tool


@tool
def append(session: Transaction, item: int) -> None:
    """Append an item to the list `items`, and keep its length in `count`."""
    session.append("items", item)
    # Sealed sessions have no `add`.
    session["count"] += 1
