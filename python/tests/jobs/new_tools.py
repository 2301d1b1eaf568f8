"""An adapter after its update: a tool has other code and another parameter, and one is new."""

from __future__ import annotations

from snakepit import tool


@tool(idempotent=True)
def greet(name: str, outside: str, word: str = "new") -> str:
    return f"{word} {name}"


@tool
def added() -> str:
    return "added"
