"""Tools for calls that are recorded, lost and repeated."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterator
from typing import Any

from snakepit import tool


@tool(idempotent=True)
def slow_count(to: int, gate: str = "") -> Iterator[int]:
    """With a gate, wait after ten numbers until the test opens it."""
    for number in range(to):
        while number == 10 and gate and not os.path.exists(gate):
            time.sleep(0.005)
        yield number


@tool
def count_once(to: int, gate: str = "") -> Iterator[int]:
    yield from slow_count(to, gate)


@tool
def stamp() -> str:
    """Return a different value for each run."""
    print("out")
    print("err", file=sys.stderr)
    return f"{os.getpid()}-{time.time_ns()}"


@tool
def give_back(value: Any) -> Any:
    return value


@tool
def kinds_of(free: Any, listed: list[float]) -> list[str]:
    return [type(free).__name__, type(listed).__name__]


@tool
def crash() -> None:
    os._exit(9)
