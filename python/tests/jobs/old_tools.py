"""An adapter before its update."""

from __future__ import annotations

from snakepit import tool
from tests.jobs.outside import Outside


@tool(idempotent=True)
def greet(name: str, outside: str) -> str:
    Outside(outside).hold(name)
    return f"old {name}"
