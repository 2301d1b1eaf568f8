"""Small tools that demonstrate the features of a worker. Use this module as the adapter."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections.abc import Iterator
from typing import Any

from snakepit import Session, StreamChunk, tool


@tool("Return the value.", idempotent=True)
def echo(value: Any = None) -> Any:
    """Accepts any value that can be sent."""
    return value


@tool("Add two numbers.", idempotent=True)
def add(a: float, b: float) -> int | float:
    """The sum of two integers is an integer."""
    return a + b


@tool("Occupy a slot for some milliseconds.", idempotent=True)
def sleep_ms(ms: float) -> int | float:
    """Blocks its thread. Returns `ms`."""
    time.sleep(ms / 1000)
    return ms


@tool("Wait for some milliseconds on the loop.", idempotent=True)
async def async_sleep_ms(ms: float) -> int | float:
    """Can be cancelled. Returns `ms`."""
    await asyncio.sleep(ms / 1000)
    return ms


@tool("Raise ValueError.")
def fail(message: str = "as asked") -> None:
    """Raises ValueError with the message."""
    raise ValueError(message)


@tool("Count up in a stream.")
def count_stream(count: int, delay_ms: float = 0.0) -> Iterator[StreamChunk]:
    """Yields {"n": 0}, {"n": 1}, … and marks the last chunk."""
    for n in range(count):
        if delay_ms:
            time.sleep(delay_ms / 1000)
        yield StreamChunk({"n": n}, is_final=n == count - 1)


@tool("Kill the worker that runs this tool.")
def kill_self() -> None:
    """Never returns, because it sends SIGKILL."""
    os.kill(os.getpid(), signal.SIGKILL)


@tool("Set a variable of the caller's session.")
def set_variable(session: Session, name: str, value: Any) -> int:
    """Registers the variable if it does not exist. Returns its version."""
    session[name] = value
    return session.variable(name).version


@tool("Read a variable of the caller's session.", idempotent=True)
def read_variable(session: Session, name: str) -> Any:
    """Raises VariableNotFoundError if the variable does not exist."""
    return session[name]


@tool("Add to a number in the caller's session.")
def increment(session: Session, name: str, by: int = 1) -> Any:
    """Uses compare-and-set and repeats after conflicts. Returns the new value."""
    return session.change(name, lambda value: value + by)


@tool("Return the id of the worker's process.", idempotent=True)
def pid() -> int:
    """The worker's process id."""
    return os.getpid()
