"""Durable tools for tests of MCP tasks."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

from snakepit import Transaction, durable


@durable(serial=True)
def count(session: Transaction) -> int:
    """Add one to the counter."""
    session["count"] = number = session.get("count", 0) + 1
    return int(number)


@durable
def hold(path: str) -> Iterator[str]:
    """Wait until a file exists."""
    while not Path(path).exists():
        yield "waiting"
        time.sleep(0.02)
    yield "done"


@durable
def fail() -> None:
    """Raise an exception."""
    raise ValueError("as asked")
