"""Transports that stop a job's writes once it has swallowed its suspension."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from snakepit._transport._methods import Method
from snakepit.worker._calls._step_runs import StepRuns

# Every other method counts as a write, including the call of a tool.
_HARMLESS: Final = ("Export", "Get", "Heartbeat", "List", "Ping", "PutStep", "Read", "Watch")


class WriteGuard:
    """Wraps the blocking transport of a job's tool."""

    def __init__(self, transport: Any, runs: StepRuns) -> None:
        self._transport = transport
        self._runs = runs

    def unary(self, method: Method[Any, Any], request: Any, **options: Any) -> Any:
        """Send a request."""
        self._check(method)
        return self._transport.unary(method, request, **options)

    def stream(self, method: Method[Any, Any], request: Any, **options: Any) -> Any:
        """Send a request and return its responses."""
        self._check(method)
        return self._transport.stream(method, request, **options)

    def _check(self, method: Method[Any, Any]) -> None:
        if not method.name.startswith(_HARMLESS):
            self._runs.check_write()


class AsyncWriteGuard(WriteGuard):
    """Wraps the async transport of a job's tool."""

    async def unary(self, method: Method[Any, Any], request: Any, **options: Any) -> Any:
        """Send a request."""
        if self._runs.wait is not None:
            # A coroutine that was resumed with an error can't see which exceptions its callers are handling.
            await asyncio.sleep(0)
        return await super().unary(method, request, **options)
