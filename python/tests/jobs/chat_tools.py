"""A chat whose model a test can hold after its first token."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

from snakepit import AsyncTransaction, RetryLater, Transaction, connect, current_job, durable, tool


async def model(messages: list[dict[str, str]]) -> AsyncIterator[str]:
    """Answers with the number of messages. A question that is a path holds it until this file exists."""
    yield f"{len(messages)} "
    question = messages[-1]["content"]
    while question.startswith("/") and not Path(question).exists():  # noqa: ASYNC110, ASYNC240
        await asyncio.sleep(0.01)
    yield "messages"


@durable(serial=True, retries=3, timeout_s=120)
async def answer(session: AsyncTransaction, text: str):
    question, reply = {"role": "user", "content": text}, ""
    history = await session.last("chat", 20)
    async for token in model([*history, question]):
        reply += token
        yield token
    session.extend("chat", [question, {"role": "assistant", "content": reply}])


@durable(serial=True, retries=1, retry_delay_s=0)
def spell(session: Transaction, text: str, failures: int = 0) -> Iterator[str]:
    yield from text
    if current_job().attempt <= failures:
        raise ConnectionError("the model is down")
    session.append("spelled", text)


@durable(serial=True, retries=1, retry_delay_s=0)
def contested(session: Transaction, endpoints: str) -> Iterator[str]:
    """Another client always changes what this has read."""
    runs = session.get("runs", 0)
    with connect(endpoints) as client:
        client.session(session.id).put("runs", runs + 1)
    yield "token"
    session["won"] = True


@durable(serial=True)
def mixed(session: Transaction) -> Iterator[str | int]:
    yield from ("a", 1, "b")


@durable(serial=True)
def plain_spell(text: str) -> Iterator[str]:
    yield from text


@durable(serial=True)
def postponed(path: str) -> Iterator[str]:
    yield "void"
    while not Path(path).exists():
        time.sleep(0.01)
    raise RetryLater(3600)


@tool
async def plain_answer(text: str) -> AsyncIterator[str]:
    async for token in model([{"content": text}]):
        yield token


@tool
def keyed(idempotency_key: str) -> Iterator[str]:
    yield idempotency_key


@tool
def blocks(sizes: list[int]) -> Iterator[bytes]:
    yield from map(bytes, sizes)


@durable(running_max=1)
def images(sizes: list[int]) -> Iterator[bytes]:
    yield from map(bytes, sizes)


@tool
def numbers(to: int) -> Iterator[int]:
    yield from range(to)


@tool
def single() -> int:
    return 1
