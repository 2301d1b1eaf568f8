"""Tools that read and change lists."""

from __future__ import annotations

from typing import Any
from unittest import mock

from snakepit import AsyncSession, AsyncTransaction, Session, Transaction, tool
from snakepit._client import _sent_values
from snakepit._running import current


@tool
def lengths(session: Session) -> list[int]:
    return [len(session["chat"]), len(dict(session.items())["chat"]), len(session.last("chat", 99))]


@tool
async def length_async(session: AsyncSession) -> int:
    return len(await session.get("chat"))


@tool
def reply(session: Transaction, keep: int) -> Any:
    (last,) = session.last("chat", 1)
    session.append("chat", last[:2], keep_last=keep)
    return len(session["chat"])


@tool
async def recall(session: AsyncTransaction) -> Any:
    """The last items, the size of what came with the call, and whether a request was necessary."""
    invocation: Any = current.get()
    with mock.patch.object(_sent_values, "FRESH_S", float("inf")):
        last = await session.last("numbers", 20)
    session.add("turns")
    values = invocation.call.values
    sent = sum(len(variable.value.value) for variable in (*values.variables, *values.tails))
    return last, sent, invocation.sent.has_requested


@tool
async def count(session: AsyncTransaction) -> None:
    await session.names()
    session["count"] = len(await session.get("chat"))


@tool
def forget(session: Transaction) -> None:
    session.setdefault("todo", []).append("lost")
