"""The adapter of `scripts/bench sweep`."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from snakepit import Session, Transaction, durable, step, tool, workflow

from bench_lib.programs.shop_tools import order, track

__all__ = ["order", "track"]


@tool
def total(numbers: list[int]) -> int:
    """Take a large argument."""
    return sum(numbers)


@tool
def rows(count: int) -> list[dict[str, object]]:
    """Return a large result."""
    return [{"id": number, "name": f"row {number}"} for number in range(count)]


@tool
def change(session: Transaction) -> None:
    """Read a variable and the end of a list, and write a variable."""
    session["counter"] = session["v1"] + len(session.last("list", 20))


@tool
def tokens(count: int) -> Iterator[int]:
    """Stream numbers."""
    yield from range(count)


@durable
def job_tokens(count: int) -> Iterator[int]:
    """Stream numbers, as a job."""
    yield from range(count)


@durable
def child(number: int) -> int:
    """Do nothing, as a job."""
    return number


@step
def echo(number: int) -> int:
    """Do nothing, as a step."""
    return number


@workflow
def steps(count: int, *, fails: bool = False) -> None:
    """Run steps one after another."""
    for number in range(count):
        echo(number)
    if fails:
        raise ValueError("it was asked to fail")


@workflow
def children(session: Session, count: int) -> int:
    """Fan out, and collect the results."""
    jobs = [session.submit("child", number=number) for number in range(count)]
    session.wait_for(jobs, timeout_s=3600)
    return sum(job.result() for job in jobs)


@step(ignore=["messages"], each_call=True)
async def reply(messages: list[str]) -> str:
    """Return 4 KB."""
    return f"Reply {len(messages)}. ".ljust(4096, ".")


@workflow
async def agent(count: int) -> None:
    """Pass all earlier replies to each step, and sleep for a millisecond after it."""
    messages: list[str] = []
    for _ in range(count):
        messages.append(await reply(messages))
        await asyncio.sleep(0.001)
