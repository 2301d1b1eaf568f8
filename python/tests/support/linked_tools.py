"""Atomic tools for values that are sent with calls, and for chains."""

from __future__ import annotations

import asyncio
import contextvars
import json
import os
import threading
import time
from typing import Any

from snakepit import (
    Adapter,
    AsyncTransaction,
    CallOptions,
    Session,
    Transaction,
    connect,
    connect_async,
    errors,
    tool,
)
from snakepit._client import _sent_values
from snakepit._client._ops import tools
from snakepit._running import current
from snakepit_bridge.base_adapter import BaseAdapter
from snakepit_bridge.base_adapter import tool as bridge_tool
from snakepit_bridge_pb2 import PingRequest
from tests.support.waiting import FOREVER_S

# On a busy machine, any tool can be too slow for the values of its call.
if "VALUES_EXPIRE" not in os.environ:
    _sent_values.FRESH_S = FOREVER_S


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
        elif verb == "think":
            time.sleep(0.06)
        elif verb == "touch":
            open(arguments[0], "w").close()
        elif verb == "as link":
            invocation: Any = current.get()
            if invocation.call.link > 1:
                do(session, arguments)
        elif verb == "call":
            call_nested(Adapter().session, arguments[0], "do", arguments[1:])
        elif verb == "connect":
            with connect(arguments[0]) as client:
                client.session(session.id)[arguments[1]] = arguments[2]
        elif verb == "connect_async":
            asyncio.run(put_async(session.id, *arguments))
        elif verb == "step":
            results.append(step(session))
        elif verb == "thread":
            results.append(threading.get_ident())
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


@tool
def step_and(session: Transaction, steps: list[list[Any]]) -> list[Any]:
    """All calls of this tool have conflicts, whatever else they do."""
    return [step(session), *do(session, steps)]


@tool
def write_unseen(session: Transaction, endpoint: str) -> int:
    """Write before the first read, in a way that the worker cannot connect with this call."""

    def write(session_id: str) -> None:
        with connect(endpoint) as client:
            client.session(session_id).add("count")

    contextvars.Context().run(write, session.id)
    return step(session)


@tool
def report(session: Transaction, file: str, steps: list[list[Any]]) -> Any:
    """Each run writes what it has got into the file, also if it is in vain."""
    invocation: Any = current.get()
    results = None
    try:
        results = step_and(session, steps)
    finally:
        got = f"{invocation.call.values} {results}"
        with open(file, "a") as lines:
            lines.write(
                json.dumps({"caller": session.caller, "link": invocation.call.link, "got": got}) + "\n"
            )
    return results


@tool
def relay(session: Session, pool: str) -> Any:
    return call_nested(session, pool, "step_and", [])


def call_nested(session: Session, pool: str, name: str, steps: list[Any]) -> Any:
    """Call a tool with the token of the running call."""
    return session._sender.send(tools.call(name, {"steps": steps}, session.id, CallOptions(pool=pool))).value


async def put_async(session_id: str, endpoint: str, name: str, value: Any) -> None:
    async with connect_async(endpoint) as client:
        await client.session(session_id).put(name, value)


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
