"""An ASGI application for Restate: a virtual object, with one call at a time for each key, and a service."""

from __future__ import annotations

import time
from typing import Any

import restate  # type: ignore[import-not-found]
from restate.serde import JsonSerde, PydanticJsonSerde  # type: ignore[import-not-found]

from bench_lib.programs import orders
from bench_lib.programs.chats import HISTORIES, STEPS, digest, message, model

# Without a serializer, the SDK inspects the function's signature in every step.
AS_JSON = restate.RunOptions(serde=JsonSerde())
AS_ORDER = restate.RunOptions(serde=PydanticJsonSerde(orders.Order))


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

    reply: str = await context.run_typed("model", answer, AS_JSON)
    # Restate sends the whole state with each call, so it keeps only what the model reads.
    context.set("chat", [*history, message("user", text), message("assistant", reply)][-20:])
    context.set("count", (await context.get("count") or 0) + 1)
    return reply


async def fill(context: Any, _text: str) -> int:
    """Give a chat its history."""
    roles = ["user", "assistant"] * (HISTORIES["stream"] // 2)
    # A replay must store the same text, so the random one goes into the journal.
    context.set("chat", await context.run_typed("history", lambda: [message(role) for role in roles]))
    return 0


async def work(text: str) -> str:
    """Return a short text. A sync function would cost a switch to another thread."""
    return digest(text)


async def workflow(context: Any, text: str) -> str:
    """Run ten steps. A service's handler is durable too, without the keyed state of a `restate.Workflow`."""
    for _ in range(STEPS):
        text = await context.run_typed("work", work, AS_JSON, text=text)
    return text


async def advance(order: orders.Order) -> orders.Order:
    """Return a model."""
    return orders.advance(order)


async def model_workflow(context: Any, text: str) -> str:
    """Pass a model through ten steps."""
    order = orders.create(text)
    for _ in range(STEPS):
        order = await context.run_typed("advance", advance, AS_ORDER, order=order)
    return order.id


jobs = restate.Service("Jobs")
jobs.handler()(quick)
jobs.handler()(workflow)
jobs.handler(name="model")(model_workflow)
steps = restate.VirtualObject("Steps")
steps.handler()(step)
steps.handler()(count)
steps.handler()(stream)
steps.handler()(fill)
steps.handler(name="turns")(count)
# An object exists without being created.
steps.handler(name="create")(count)
app = restate.app([steps, jobs])
