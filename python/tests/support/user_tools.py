"""Tools for the users of a web service: some change the caller's session, others take their time."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator

from snakepit import AsyncSession, AsyncTransaction, Session, Transaction, tool


@tool
def write(session: Session, name: str) -> None:
    # In a tool, this user has no effect.
    session.with_options(principal="mallory")[name] = 1


@tool
async def write_async(session: AsyncSession, name: str) -> None:
    await session.put(name, 1)


@tool
def write_stream(session: Session, name: str) -> Iterator[int]:
    session[name] = 1
    yield 1


@tool
def pay(session: Transaction, amount: int) -> int:
    session.add("bank", amount)
    session["purse"] = session.get("purse", 100) - amount
    if session["purse"] < 0:
        raise ValueError("not enough money")
    return int(session["purse"])


@tool
async def pay_async(session: AsyncTransaction, amount: int) -> int:
    session["purse"] = await session.get("purse", 100) - amount
    session.add("bank", amount)
    return int(await session.get("purse"))


@tool
def greet(principal: str) -> str:
    return f"hello {principal}"


@tool
def nap(s: float) -> float:
    time.sleep(s)
    return s


@tool
async def doze(s: float) -> None:
    """Unlike `nap`, this frees its worker when its call is cancelled."""
    await asyncio.sleep(s)


@tool
def naps(s: float, count: int) -> Iterator[int]:
    for number in range(count):
        yield number
        time.sleep(s)
