"""The adapter of `scripts/bench chat`."""

from __future__ import annotations

from collections.abc import AsyncIterator

from snakepit import (
    AsyncSession,
    AsyncTransaction,
    Session,
    Transaction,
    durable,
    step,
    tool,
    until_stopped,
    workflow,
)

from bench_lib.programs import orders, step_tools
from bench_lib.programs.chats import STEPS, chain, digest, message, model


@durable(serial=True, retries=3, timeout_s=120, rate="100000/s")
async def answer(session: AsyncTransaction, text: str, op: str) -> AsyncIterator[str]:
    """Read 20 messages, stream the answer, and add two."""
    question, reply = message("user", text), ""
    history = await session.last("chat", 20)
    async for token in until_stopped(model([*history, question], op)):
        reply += token
        yield token
    session.extend("chat", [question, message("assistant", reply)])


@step
async def emit_answer(session: AsyncSession, text: str, op: str) -> None:
    """Read 20 messages, add the question, and stream the answer, which becomes the second message."""
    question = message("user", text)
    history = await session.last("chat", 20)
    async for token in until_stopped(model([*history, question], op)):
        session.emit("chat", token)
    await session.append("chat", question)


@workflow(serial=True, retries=3, timeout_s=120, rate="100000/s")
async def workflow_answer(session: AsyncSession, text: str, op: str) -> None:
    """The same turn as `answer`."""
    await emit_answer(session, text, op)


@tool
def plain(session: Session, text: str) -> int:
    """Read two variables, and write both."""
    return step_tools.plain(session, text)


@tool
def atomic(session: Transaction, text: str) -> int:
    """The same in a transaction."""
    return step_tools.atomic(session, text)


@step(each_call=True)
def work(text: str) -> str:
    """Return a short text."""
    return digest(text)


@workflow
def workflow_steps(text: str) -> str:
    """Run ten steps."""
    return chain(work, text)


@step(each_call=True)
async def async_work(text: str) -> str:
    """Return a short text."""
    return digest(text)


@workflow
async def async_steps(text: str) -> str:
    """Run ten async steps."""
    for _ in range(STEPS):
        text = await async_work(text)
    return text


@step(each_call=True)
def advance(order: orders.Order) -> orders.Order:
    """Return a model."""
    return orders.advance(order)


@workflow
def model_steps(text: str) -> str:
    """Pass a model through ten steps."""
    return chain(advance, orders.create(text)).id


@step(each_call=True)
async def async_advance(order: orders.Order) -> orders.Order:
    """Return a model."""
    return orders.advance(order)


@workflow
async def async_model_steps(text: str) -> str:
    """Pass a model through ten async steps."""
    order = orders.create(text)
    for _ in range(STEPS):
        order = await async_advance(order)
    return order.id


@durable
def durable_steps(text: str) -> str:
    """Run ten steps without a journal."""
    return chain(work, text)
