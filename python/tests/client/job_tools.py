"""Tools for the tests of jobs. They run in workers and in `snakepit.testing`."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Generator, Iterator
from datetime import date
from pathlib import Path
from typing import Any

from snakepit import AsyncTransaction, Session, Transaction, current_job, durable, tool
from snakepit._running import current


class WishError(Exception):
    """An exception with the given attributes."""

    def __init__(self, **attributes: Any) -> None:
        super().__init__("wished")
        vars(self).update(attributes)


def _wait(gate: str) -> None:
    while gate and not Path(gate).exists():
        time.sleep(0.01)


@tool
def echo(value: Any = None) -> Any:
    return value


@tool
def next_day(day: date) -> int:
    return day.day + 1


@tool
def with_option_names(retries: int = -1, options: str = "", principal: str = "") -> list[Any]:
    return [retries, options, principal]


@tool
def who(session: Session | None) -> dict[str, Any]:
    job = current_job(default=None)
    about = None if job is None else [job.id, job.attempt, job.due_at.timestamp()]
    return {"session": session and session.id, "caller": session and session.caller, "job": about}


@tool
def key() -> str:
    return current_job().idempotency_key


@tool
def fail(session: Session, times: int, wishes: dict[str, Any] | None = None) -> int:
    """Fail in the first runs, and keep the key of each run."""
    if session.append("keys", current_job().idempotency_key) <= times:
        raise WishError(**(wishes or {}))
    return current_job().attempt


@durable(retries=2, retry_delay_s=0)
def stubborn(session: Session, times: int) -> int:
    return fail(session, times)


@tool
def unsendable(session: Session) -> Any:
    session.add("runs")
    return object()


@tool
def count(to: int, gate: str = "") -> Iterator[dict[str, int]]:
    state = {"at": 0}
    for state["at"] in range(1, to + 1):
        yield state
    _wait(gate)
    state.clear()


class _Endless:
    def __aiter__(self) -> _Endless:
        return self

    async def __anext__(self) -> int:
        return 1


@tool
def lazy(is_async: bool) -> Any:
    return _Endless() if is_async else map(str, [1, 2, 3])


@tool
async def lazy_async(is_async: bool) -> Any:
    return lazy(is_async)


@tool
async def count_async(to: int, gate: str = "") -> AsyncIterator[int]:
    for number in range(1, to + 1):
        await asyncio.sleep(0)
        yield number
    # This blocks the event loop.
    _wait(gate)


@tool
def returns_too() -> Generator[int, None, str]:
    yield 1
    return "done"


@tool
def endless(closed: str) -> Iterator[int]:
    try:
        while True:
            yield 1
            time.sleep(0.01)
    finally:
        Path(closed).touch()


@tool
async def endless_async(closed: str) -> AsyncIterator[int]:
    try:
        while True:
            yield 1
    finally:
        Path(closed).touch()  # noqa: ASYNC240


@durable
def durable_count(to: int) -> Iterator[int]:
    yield from range(1, to + 1)


@durable(serial=True)
def serial_count(to: int) -> Iterator[int]:
    yield from range(1, to + 1)


@tool
def place(session: Transaction, then: str = "echo", fails: bool = False) -> str:
    session.add("placed")
    job = session.submit(then, value="next")
    if fails:
        raise ValueError("after the submit")
    return job.name


@tool
async def place_async(session: AsyncTransaction) -> str:
    return session.submit("echo", value=await session.get("x")).name


@tool
def collect(session: Transaction, names: list[str]) -> list[str]:
    return [session.job(name).status().state for name in names]


@tool
def wait_for(session: Session, name: str) -> Any:
    return session.job(name).result()


@tool
def cancel_self(session: Session, log: str) -> None:
    session.job(current_job().id).cancel()
    try:
        session["late"] = True
    finally:
        Path(log).touch()


@tool
def place_after_conflict(session: Transaction) -> str:
    """Another writer changes what the first run has read."""
    seen = session.get("x")
    name = session.submit("echo", value=seen).name
    if seen is None:
        call: Any = current.get()
        call.session["x"] = 1
    return name


@durable(serial=True, retries=1, retry_delay_s=0.2)
def turn(session: Transaction, text: str, fails_once: bool = False) -> int:
    if fails_once and current_job().attempt == 1:
        raise ValueError("once")
    session.append("chat", text)
    return len(session["chat"])


@tool
def lazy_expression(is_async: bool) -> Any:
    return (item async for item in _Endless()) if is_async else (item for item in [1, 2, 3])


@tool
async def wrapped_generator() -> Any:
    def steps() -> Any:
        yield "progress"
        return "result"

    return steps()


@tool
async def catches_its_end() -> str:
    try:
        await asyncio.Event().wait()
    except asyncio.CancelledError:
        return "partial"
    return "whole"
