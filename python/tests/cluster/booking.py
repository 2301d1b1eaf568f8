"""Operations on a session with seats, a purse and a chat: each for a real session, and for plain values."""

from __future__ import annotations

import asyncio
from typing import Any

from snakepit import AsyncSession, AsyncTransaction, Transaction, tool

State = dict[str, Any]
NO_MONEY = "not enough money"
# With the limits of the test, a chat of this length needs several responses.
CHAT_ITEMS_MAX = 12


def message(tag: str) -> str:
    return tag.ljust(400, ".")


def seats(names: Any) -> list[str]:
    return sorted(name for name in names if name.startswith("seat/"))


@tool
async def book(session: AsyncTransaction, tag: str) -> bool:
    names, limit = await asyncio.gather(session.names(), session.get("limit", 1))
    if len(seats(names)) >= limit:
        return False
    session[f"seat/{tag}"] = True
    return True


def book_model(state: State, tag: str) -> bool:
    if seats(state):
        return False
    state[f"seat/{tag}"] = True
    return True


def leave(session: Transaction, tag: str) -> list[str]:
    taken = seats(session)
    for name in taken:
        del session[name]
    return taken


def leave_model(state: State, tag: str) -> list[str]:
    return [name for name in seats(state) if state.pop(name)]


@tool
async def pay(session: AsyncTransaction, tag: str) -> int:
    # Another call with the same key can overtake this one.
    await asyncio.sleep(0.02)
    purse: int = await session.get("purse", 0)
    if purse < 5:
        raise ValueError(NO_MONEY)
    session["purse"] = purse - 5
    session.append("payments", tag)
    return purse - 5


def pay_model(state: State, tag: str) -> int | str:
    if state.get("purse", 0) < 5:
        return NO_MONEY
    state["purse"] -= 5
    state["payments"] = [*state.get("payments", ()), tag]
    return int(state["purse"])


async def earn(session: AsyncSession, tag: str) -> Any:
    return await session.add("purse", 4)


def earn_model(state: State, tag: str) -> Any:
    state["purse"] = state.get("purse", 0) + 4
    return state["purse"]


async def say(session: AsyncSession, tag: str) -> int:
    return await session.append("chat", message(tag), keep_last=CHAT_ITEMS_MAX)


def say_model(state: State, tag: str) -> int:
    state["chat"] = [*state.get("chat", ()), message(tag)][-CHAT_ITEMS_MAX:]
    return len(state["chat"])


async def reply(session: AsyncTransaction, tag: str) -> Any:
    answer = await asyncio.gather(session.last("chat", 1), session.get("purse"))
    session.append("chat", message(tag), keep_last=CHAT_ITEMS_MAX)
    return list(answer)


def reply_model(state: State, tag: str) -> Any:
    answer = [state.get("chat", [])[-1:], state.get("purse")]
    say_model(state, tag)
    return answer


async def audit(session: AsyncTransaction, tag: str) -> Any:
    reads = session.last("payments", 2), session.get("chat"), session.get("purse"), session.last("chat", 7)
    return list(await asyncio.gather(*reads))


def audit_model(state: State, tag: str) -> Any:
    return [state.get("payments", [])[-2:], state.get("chat"), state.get("purse"), state.get("chat", [])[-7:]]


async def look(session: AsyncSession, tag: str) -> Any:
    return await session.get_many("chat", "purse", "payments", default=None)


def look_model(state: State, tag: str) -> Any:
    return {name: state.get(name) for name in ("chat", "purse", "payments")}
