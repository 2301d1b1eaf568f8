"""The tools of `scripts/bench faults` and `round_trips`."""

from __future__ import annotations

import time
from collections.abc import Iterator

from snakepit import Transaction, durable, tool


@tool
def count(session: Transaction) -> None:
    """Read and write a variable."""
    session["calls"] = session.get("calls", 0) + 1


@tool
def tokens() -> Iterator[int]:
    """Yield five items per second, for ten minutes."""
    for number in range(3000):
        yield number
        time.sleep(0.2)


@durable
def empty() -> None:
    """Do nothing, as a job."""
