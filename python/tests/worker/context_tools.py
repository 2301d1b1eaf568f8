"""Tools that change context variables and do not reset them."""

from __future__ import annotations

import decimal
from contextvars import ContextVar

from snakepit import tool

caller: ContextVar[str] = ContextVar("caller", default="nobody")
language: ContextVar[str] = ContextVar("language", default="any")

# The adapter's own settings apply to all calls.
language.set("en")
decimal.getcontext().prec = 5


def _greeting() -> str:
    third = decimal.Decimal(1) / decimal.Decimal(3)
    return f"{language.get()} {caller.get()} {third}"


@tool
def greet() -> str:
    return _greeting()


@tool
def change(name: str) -> str:
    caller.set(name)
    language.set("de")
    decimal.getcontext().prec = 2
    return _greeting()


@tool(thread_sensitive=True)
def change_sensitive(name: str) -> str:
    return change(name)


@tool(thread_sensitive=True)
def greet_sensitive() -> str:
    return _greeting()
