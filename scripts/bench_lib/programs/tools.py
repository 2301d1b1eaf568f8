"""The adapter of the measured workers."""

from __future__ import annotations

from typing import Any

from snakepit import tool


@tool("Do nothing.", idempotent=True)
def noop(value: Any = None) -> None:
    """Ignore the value, which `snakepit bench` always sends."""
