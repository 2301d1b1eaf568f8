"""The adapter of `scripts/bench backlog`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from snakepit import AsyncTransaction, durable, now, step, workflow


@durable(serial=True, retries=3)
async def answer(session: AsyncTransaction, text: str = "hello", seconds: float = 0) -> AsyncIterator[str]:
    """Answer a chat turn with one token, and finish after some time."""
    await session.last("chat", 20)
    yield text
    await asyncio.sleep(seconds)
    session.extend("chat", [text, text])


@durable
async def slow(seconds: float) -> None:
    """Wait as for a model."""
    await asyncio.sleep(seconds)


@step
async def echo(number: int) -> int:
    """Do nothing, as a step."""
    return number


@workflow
async def timer(due: float) -> None:
    """Sleep until a Unix time, and then run five steps."""
    await asyncio.sleep(due - now().timestamp())
    for number in range(5):
        await echo(number)
