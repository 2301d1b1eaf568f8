"""The turns of a chat. Their model says two tokens and then hangs, and reports in a folder what it does."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

from snakepit import AsyncTransaction, Session, Transaction, durable, tool, until_stopped


def _note(folder: str, name: str) -> None:
    with Path(folder, name).open("a") as file:
        file.write("x")


async def _model(folder: str, tokens: str) -> AsyncIterator[str]:
    try:
        for token in tokens:
            yield token
        _note(folder, "waits")
        await asyncio.Event().wait()
    finally:
        _note(folder, "closed")


class _SyncModel:
    def __init__(self, folder: str, tokens: str) -> None:
        self._folder, self._tokens = folder, tokens

    def __iter__(self) -> Iterator[str]:
        yield from self._tokens
        _note(self._folder, "waits")
        _wait_for(self._folder, "closed")

    def close(self) -> None:
        _note(self._folder, "closed")


def _wait_for(folder: str, name: str) -> None:
    while not Path(folder, name).exists():
        time.sleep(0.01)


@durable(serial=True, retries=3, retry_delay_s=0)
async def answer(session: AsyncTransaction, folder: str, tokens: str = "ab", then: str = "") -> str:
    _note(folder, "runs")
    await session.get("chat", [])
    reply = "".join([token async for token in until_stopped(_model(folder, tokens))])
    if then == "raise":
        raise ValueError("after the stop")
    if then == "crash":
        os._exit(1)
    session.extend("chat", ["question", reply])
    return reply


@durable(serial=True)
def answer_sync(session: Transaction, folder: str, tokens: str = "ab") -> str:
    reply = "".join(until_stopped(_SyncModel(folder, tokens)))
    session.extend("chat", ["question", reply])
    return reply


@tool
async def speak(folder: str) -> AsyncIterator[str]:
    async for token in until_stopped(_model(folder, "ab")):
        yield token
    yield "the end"


@tool
def spy(session: Session) -> None:
    next(session.watch(jobs=True))


@durable(serial=True, retries=3)
async def deaf(session: AsyncTransaction, folder: str) -> None:
    async for _ in _model(folder, ""):
        session.append("chat", "never")


@durable(serial=True, retries=1, retry_delay_s=0.05)
def say(session: Transaction, text: str, folder: str = "") -> str:
    if folder:
        _wait_for(folder, "go")
    if text == "fail":
        raise ValueError(text)
    session.append("chat", text)
    return text
