"""{{class}}: an adapter in the style of Snakepit for Elixir, run by the workers of a Snakepit cluster.

To try it, run these commands in the directory of this file:

    snakepit cluster up --adapter {{adapter}} --detach
    snakepit tool ls
    snakepit call greet name=ada
    snakepit session create demo
    snakepit call add_up amount=2.5 --session demo
    snakepit call count to=3

To add it to a cluster that runs already:

    snakepit pool add {{name}} --adapter {{adapter}}
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any

from snakepit_bridge.adapters.showcase.tool import StreamChunk
from snakepit_bridge.base_adapter import BaseAdapter, tool


class {{class}}(BaseAdapter):
    """One instance serves one request."""

    def __init__(self) -> None:
        self.greeting = ""

    async def initialize(self) -> None:
        """Called before the tool: open what the request needs."""
        self.greeting = "hello"

    async def cleanup(self) -> None:
        """Called after the tool, even if it failed: clean up."""
        self.greeting = ""

    @tool(description="Greet somebody", idempotent=True)
    def greet(self, name: str, loud: bool = False) -> dict[str, Any]:
        """An idempotent tool may run again if its worker dies."""
        text = f"{self.greeting} {name}"
        return {"text": text.upper() if loud else text, "session_id": self.session_id}

    @tool(description="Add to a total in the caller's session")
    def add_up(self, amount: float, name: str = "total") -> float:
        """Sessions are replicated, so the total survives a failure of this worker or its node."""
        if self.session_context is None:
            raise RuntimeError("there is no session")
        # Creates the total if necessary. Calls at the same time lose no amount.
        return float(self.session_context.session.add(name, amount))

    @tool(description="Count up, a number at a time", supports_streaming=True)
    def count(self, to: int = 3, delay_ms: float = 0.0) -> Iterator[StreamChunk]:
        """The generator waits if the caller reads slowly."""
        for number in range(1, to + 1):
            if delay_ms:
                time.sleep(delay_ms / 1000)
            yield StreamChunk({"number": number}, is_final=number == to)
