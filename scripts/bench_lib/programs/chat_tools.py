"""The adapter of `scripts/bench chat`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from snakepit import AsyncSession, AsyncTransaction, Session, Transaction, durable, tool, until_stopped

from bench_lib.programs import step_tools
from bench_lib.programs.chats import MODEL_S, message, model


@tool
async def chat(session: AsyncSession, text: str) -> str:
    """Read 100 messages, wait for the model, and add two."""
    messages = [*await session.last("chat", 100), message("user", text)]
    await asyncio.sleep(MODEL_S)
    reply: str = messages[-1]["content"][::-1]
    await session.extend("chat", [messages[-1], message("assistant", reply)])
    return reply


@durable(serial=True, retries=3, timeout_s=120, rate="100000/s")
async def answer(session: AsyncTransaction, text: str, op: str) -> AsyncIterator[str]:
    """Read 20 messages, stream the answer, and add two."""
    question, reply = message("user", text), ""
    history = await session.last("chat", 20)
    async for token in until_stopped(model([*history, question], op)):
        reply += token
        yield token
    session.extend("chat", [question, message("assistant", reply)])


@tool
def last_plain(session: Session, text: str) -> int:
    """Read 20 messages, and count the call."""
    length = len(session.last("chat", 20))
    session.add("count")
    return length + len(text)


@tool
def last_atomic(session: Transaction, text: str) -> int:
    """The same in a transaction, whose commit checks that the chat has not changed."""
    length = len(session.last("chat", 20))
    session.add("count")
    return length + len(text)


@tool
def plain(session: Session, text: str) -> int:
    """Read two variables, and write both."""
    return step_tools.plain(session, text)


@tool
def atomic(session: Transaction, text: str) -> int:
    """The same in a transaction."""
    return step_tools.atomic(session, text)


@tool
def ordinary(number: int) -> list[float]:
    """Like `job_tools.ordinary`."""
    return [number]
