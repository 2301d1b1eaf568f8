"""The adapter of the measured workers."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from snakepit import StreamChunk, tool


@tool("Do nothing.", idempotent=True)
def noop(value: Any = None) -> None:
    """Ignore the value, which `snakepit bench` always sends."""


@tool("Return the value.", idempotent=True)
def echo(value: Any) -> Any:
    """Return the value unchanged."""
    return value


@tool("Yield a number of small chunks.")
def chunks(count: int) -> Iterator[StreamChunk]:
    """Yield chunks as fast as the reader accepts them."""
    for number in range(count):
        yield StreamChunk({"n": number}, is_final=number == count - 1)
