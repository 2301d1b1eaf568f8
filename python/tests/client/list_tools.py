"""Tools that read and change lists."""

from __future__ import annotations

from typing import Any

from snakepit import AsyncSession, AsyncTransaction, Session, Transaction, tool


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
async def count(session: AsyncTransaction) -> None:
    await session.names()
    session["count"] = len(await session.get("chat"))


@tool
def forget(session: Transaction) -> None:
    session.setdefault("todo", []).append("lost")
