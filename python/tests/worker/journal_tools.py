"""Workflows that need nothing from their node but a journal."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any

from snakepit import step, workflow

RUNS: list[object] = []


@step(each_call=True)
async def echo(value: Any) -> Any:
    RUNS.append(value)
    return value


@workflow
async def two_steps() -> list[object]:
    await echo("a")
    await echo("b")
    return RUNS


@step(each_call=True)
async def spin(turns: int) -> int:
    for _ in range(turns):
        await asyncio.sleep(0)
    return turns


@workflow
async def cancel_around_the_end(count: int) -> None:
    """The cancellations arrive before, while and after their steps end."""
    for turns in range(count):
        task = asyncio.create_task(spin(turns))
        await spin(0)
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task


@step
async def survive() -> str:
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.Event().wait()
    return "survived"


@workflow
async def cancel_a_survivor() -> bool:
    task = asyncio.create_task(survive())
    await asyncio.sleep(0)
    await spin(2)
    task.cancel()
    await asyncio.wait([task])
    return task.cancelled()


@step
async def cancel_itself() -> str:
    task = asyncio.current_task()
    assert task is not None
    task.cancel()
    return "too late"


@workflow
async def return_while_cancelled() -> str:
    return await cancel_itself()


def _cycle() -> list[Any]:
    cycle: list[Any] = []
    cycle.append(cycle)
    return cycle


@step
async def make_cycle() -> Any:
    return _cycle()


@workflow
async def cyclic(place: str) -> None:
    await (make_cycle() if place == "result" else echo(_cycle()))
