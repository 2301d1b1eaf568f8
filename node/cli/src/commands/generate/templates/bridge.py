"""{{class}}: an adapter in the style of Snakepit for Elixir, run by the workers of a Snakepit cluster.

To try it, run these commands in this file's directory:

    snakepit cluster up --adapter {{adapter}} --detach
    snakepit tool ls
    snakepit call greet name=ada
    snakepit session create demo
    snakepit call add_up amount=2.5 --session demo
    snakepit call count to=3

To add it to a running cluster:

    snakepit pool add {{name}} --adapter {{adapter}}
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any

from snakepit_bridge.adapters.showcase.tool import StreamChunk
from snakepit_bridge.base_adapter import BaseAdapter, tool


class {{class}}(BaseAdapter):
    """Each request gets a new instance."""

    def __init__(self) -> None:
        self.greeting = ""

    async def initialize(self) -> None:
        """Runs before the tool. Acquire the resources that the request needs here."""
        self.greeting = "hello"

    async def cleanup(self) -> None:
        """Runs after the tool, even if it failed. Release resources here."""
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
        # `add` is atomic, so concurrent calls lose no updates. It creates the total if needed.
        return float(self.session_context.session.add(name, amount))

    @tool(description="Count up, a number at a time", supports_streaming=True)
    def count(self, to: int = 3, delay_ms: float = 0.0) -> Iterator[StreamChunk]:
        """The generator waits when the caller falls behind (backpressure)."""
        for number in range(1, to + 1):
            if delay_ms:
                time.sleep(delay_ms / 1000)
            yield StreamChunk({"number": number}, is_final=number == to)
