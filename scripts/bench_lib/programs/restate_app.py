"""An ASGI application for Restate: a virtual object, with one call at a time for each key, and a service."""

from __future__ import annotations

import time
from typing import Any

import restate  # type: ignore[import-not-found]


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


jobs = restate.Service("Jobs")
jobs.handler()(quick)
steps = restate.VirtualObject("Steps")
steps.handler()(step)
steps.handler()(count)
# An object exists without being created.
steps.handler(name="create")(count)
app = restate.app([steps, jobs])
