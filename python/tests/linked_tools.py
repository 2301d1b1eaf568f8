"""Atomic tools for values that are sent with calls, and for chains."""

from __future__ import annotations

import asyncio
import os
import time
from typing import Any

from snakepit import Adapter, AsyncTransaction, Session, Transaction, errors, tool
from snakepit_bridge.base_adapter import BaseAdapter
from snakepit_bridge.base_adapter import tool as bridge_tool
from snakepit_bridge_pb2 import PingRequest


@tool
def step(session: Transaction, text: str = "") -> int:
    count: int = session.get("count", 0) + 1
    session.get("last")
    session["count"], session["last"] = count, text
    return count


@tool
async def step_async(session: AsyncTransaction, text: str = "") -> int:
    count: int = await session.get("count", 0) + 1
    await asyncio.sleep(0)
    session["count"], session["last"] = count, text
    return count


@tool
def do(session: Transaction, steps: list[list[Any]]) -> list[Any]:
    """Each step is a method of the transaction or one of the words below, and its arguments."""
    results = []
    for verb, *arguments in steps:
        if verb == "raise":
            raise ValueError(results)
        if verb == "wait":
            while not os.path.exists(arguments[0]):
                time.sleep(0.005)
        elif verb == "touch":
            open(arguments[0], "w").close()
        elif verb == "names":
            results.append(list(session))
        elif verb == "beside":
            results.append(getattr(Adapter().session, arguments[0])(*arguments[1:]))
        elif verb in ("set", "del", "add", "append"):
            getattr(session, {"set": "__setitem__", "del": "__delitem__"}.get(verb, verb))(*arguments)
        else:
            results.append(getattr(session, {"in": "__contains__"}.get(verb, verb))(*arguments))
    return results


@tool
def look(session: Transaction, name: str) -> Any:
    try:
        return session.get(name)
    except errors.Conflict:
        return "hidden"


@tool
def plain(session: Session) -> Any:
    return session.get("count")


class Bridge(BaseAdapter):
    """In the style of Snakepit for Elixir."""

    @bridge_tool(description="Read x, after a write through the context or its stub")
    def read(self, session: Transaction, way: str) -> Any:
        context: Any = self.session_context
        if way == "context":
            context["x"] = 2
        elif way == "stub":
            context.stub.Ping(PingRequest())
        return session["x"]
