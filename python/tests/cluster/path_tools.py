"""Tools for the tests of the path of a call. They write marks into the folder `at`, and wait for others."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

from snakepit import AsyncSession, Session, Transaction, tool

if gate := os.environ.get("IMPORT_GATE"):
    while not Path(gate).exists():
        time.sleep(0.005)


def _begin(at: str) -> int:
    """Mark that a run has begun, and return its number, from 1."""
    number = len(list(Path(at).glob("begun-*"))) + 1
    Path(at, f"begun-{number}").touch()
    return number


def _wait(at: str, mark: str) -> None:
    while not Path(at, mark).exists():
        time.sleep(0.005)


@tool
def index(
    text: str,
    metadata: dict[str, Any] | None = None,
    timeout_s: float | None = 7,
    request_id: str = "",
    pool: str = "",
) -> list[Any]:
    return [text, metadata, timeout_s, request_id, pool]


@tool
def label(text: str, request_id: str = "") -> list[str]:
    return [text, request_id]


@tool
def index_parts(metadata: dict[str, Any] | None = None) -> Iterator[Any]:
    yield metadata


@tool
def anything(**arguments: Any) -> dict[str, Any]:
    return arguments


@tool
def hold(at: str) -> int:
    number = _begin(at)
    _wait(at, f"go-{number}")
    return number


@tool(idempotent=True)
def hold_again(at: str) -> int:
    return hold(at)


@tool
def pay(session: Transaction, at: str) -> str:
    hold(at)
    if session["purse"] < 100:
        raise ValueError("not enough money")
    session["purse"] -= 100
    return "paid"


@tool
def slow_increment(session: Transaction, seconds: float, at: str) -> None:
    """Read the number, and take long if the test changes it meanwhile."""
    number = session["number"]
    if hold(at) == 1:
        time.sleep(seconds)
    session["number"] = number + 1


@tool(idempotent=True, version="2.1")
def answer(at: str, samples: bool = False) -> Iterator[str]:
    """The first run waits after two words."""
    number = _begin(at)
    yield f"run {number}" if samples else "once"
    yield "upon"
    if number == 1:
        _wait(at, "go-1")
    yield "a time"


@tool
def keep_writing(session: Session, at: str) -> None:
    try:
        while True:
            session.add("writes", 1)
            time.sleep(0.02)
    finally:
        Path(at, "ended").touch()


@tool
async def stay_busy(session: AsyncSession) -> AsyncIterator[str]:
    await session.put("busy", True)
    try:
        yield "busy"
        await asyncio.Event().wait()
    finally:
        await session.put("busy", False)
