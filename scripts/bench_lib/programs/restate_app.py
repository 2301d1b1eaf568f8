"""A virtual object of Restate, as an ASGI application. Restate runs one call at a time for each key."""

from __future__ import annotations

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


steps = restate.VirtualObject("Steps")
steps.handler()(step)
steps.handler()(count)
# An object exists without being created.
steps.handler(name="create")(count)
app = restate.app([steps])
