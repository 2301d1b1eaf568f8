"""Workflows that need nothing from their node but a journal."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from pathlib import Path
from typing import Any

import snakepit
from snakepit import Session, step, workflow
from snakepit.worker._workflows import _recorder

# Every wait for steps must be ended by an event.
_recorder._STEPS_WAIT_MS = 86_400_000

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


@step
def mark(folder: str, name: str) -> str:
    """Fails if it runs twice."""
    Path(folder, name).touch(exist_ok=False)
    return name


@step(timeout_s=60)
async def mark_async(folder: str, name: str) -> str:
    return mark(folder, name)


@workflow
def marks(folder: str, names: list[str]) -> list[str]:
    return [mark(folder, name) for name in names]


@workflow
async def marks_async(folder: str, names: list[str]) -> list[str]:
    return [await mark_async(folder, name) for name in names]


@workflow
def write(session: Session) -> None:
    with contextlib.suppress(Exception):
        session.set("name", 1)


@workflow
def sleep() -> None:
    snakepit.sleep(60)


LOCKS = {"Lock": threading.Lock(), "RLock": threading.RLock()}
HOLDERS: list[None] = []


@step
def count_holders() -> int:
    time.sleep(0.001)
    return len(HOLDERS)


@workflow
async def locked(kind: str) -> list[int]:
    counts = []
    for _ in range(5):
        await echo("between")
        with LOCKS[kind]:
            HOLDERS.append(None)
            counts.append(count_holders())
            HOLDERS.pop()
    return counts


@workflow
async def block(seconds: float) -> None:
    await echo("before")
    time.sleep(seconds)  # noqa: ASYNC251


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
async def hang(folder: str) -> None:
    mark(folder, "hangs")
    await asyncio.Event().wait()


@workflow
async def hanging(folder: str) -> None:
    await hang(folder)


@workflow
async def end_beside_a_hanging_step(folder: str) -> None:
    await asyncio.gather(hang(folder), echo("ends"))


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


@step
def fill(size: int) -> str:
    return "x" * size


@workflow
def large_result(size: int) -> int:
    return len(fill(size))
