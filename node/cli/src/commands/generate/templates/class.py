"""{{class}}: a class of tools, run by the workers of a Snakepit cluster.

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
from typing import Any, ClassVar, Literal

from snakepit import Adapter, StreamChunk, Transaction, tool


class {{class}}(Adapter):
    """Each request gets a new instance."""

    # "worker": one instance serves all requests of its worker. Use it for a model that is slow to load.
    instance: ClassVar[Literal["request", "worker"]] = "request"

    def __init__(self) -> None:
        self.began = 0.0
        self.greeting = ""

    def initialize(self) -> None:
        """Runs before the tool. Acquire the resources that the request needs here."""
        self.began = time.monotonic()
        self.greeting = "hello"

    def cleanup(self) -> None:
        """Runs after the tool, even if it failed. Release resources here."""
        self.greeting = ""

    @tool("Greet somebody.", idempotent=True)
    def greet(self, name: str, loud: bool = False) -> dict[str, Any]:
        """An idempotent tool may run again if its worker dies."""
        text = f"{self.greeting} {name}"
        return {"text": text.upper() if loud else text, "seconds": time.monotonic() - self.began}

    @tool("Add to a total in the caller's session.")
    def add_up(self, session: Transaction, amount: float, name: str = "total") -> float:
        """Sessions are replicated, so the total survives a failure of this worker or its node."""
        # Taking a `Transaction` makes the tool atomic: its writes commit when it returns, and it reruns if
        # another call changed the total in the meantime. For a slow tool, take `session: Session` instead,
        # and write with `add`, `append` or `transact`.
        total = float(session.get(name, 0.0)) + amount
        session[name] = total
        return total

    @tool("Count up, a number at a time.")
    def count(self, to: int = 3, delay_ms: float = 0.0) -> Iterator[StreamChunk]:
        """A generator is a streaming tool. It waits when the caller falls behind (backpressure)."""
        for number in range(1, to + 1):
            if delay_ms:
                time.sleep(delay_ms / 1000)
            yield StreamChunk({"number": number}, is_final=number == to)
