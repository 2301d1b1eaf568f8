"""An ASGI application for Restate: a virtual object, with one call at a time for each key, and a service."""

from __future__ import annotations

import time
from typing import Any

import restate  # type: ignore[import-not-found]

from bench_lib.programs.chats import message, model


async def step(context: Any, text: str) -> int:
    """Read two variables, and write both. Restate sends the state with the call."""
    number: int = (await context.get("count") or 0) + 1
    await context.get("last")
    context.set("count", number)
    context.set("last", text)
    return number


async def count(context: Any, _text: str) -> int:
    """Return the count."""
    return int(await context.get("count") or 0)


async def quick(_context: Any, number: int) -> list[float]:
    """Return the number and the time."""
    return [number, time.perf_counter()]


async def stream(context: Any, text: str) -> str:
    """Run a chat turn. A handler has a single response, so the caller gets the whole answer at the end."""
    history = await context.get("chat") or []

    async def answer() -> str:
        return "".join([token async for token in model([*history, message("user", text)], "stream")])

    reply: str = await context.run_typed("model", answer)
    await _add_turn(context, history, text, reply)
    return reply


async def append(context: Any, _text: str) -> int:
    """Add a turn without the model."""
    # A replay must store the same text, so the random one goes into the journal.
    texts = await context.run_typed("texts", lambda: [message("")["content"] for _ in range(2)])
    await _add_turn(context, await context.get("chat") or [], *texts)
    return 0


async def _add_turn(context: Any, history: list[dict[str, str]], question: str, reply: str) -> None:
    # Restate sends the whole state with each call, so it keeps only what the model reads.
    context.set("chat", [*history, message("user", question), message("assistant", reply)][-20:])
    context.set("count", (await context.get("count") or 0) + 1)


jobs = restate.Service("Jobs")
jobs.handler()(quick)
steps = restate.VirtualObject("Steps")
steps.handler()(step)
steps.handler()(count)
steps.handler()(stream)
steps.handler()(append)
steps.handler(name="turns")(count)
# An object exists without being created.
steps.handler(name="create")(count)
app = restate.app([steps, jobs])
