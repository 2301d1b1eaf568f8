"""Tools for test_timeouts.py and test_packed_values.py."""

import asyncio

from snakepit import tool

_starts: list[str] = []


@tool
async def hang(name: str) -> None:
    _starts.append(name)
    await asyncio.Event().wait()


@tool
def starts(name: str) -> int:
    return _starts.count(name)
