"""Transports that note a job's writes, and stop them once it has swallowed its suspension."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final

from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._proto.session_v1_pb2 import CommitRequest
from snakepit._transport._methods import Method
from snakepit.worker._calls._step_runs import StepRuns, enclosing_steps

# Every other method counts as a write, including the call of a tool.
_HARMLESS: Final = ("Export", "Get", "Heartbeat", "List", "Ping", "PutStep", "Read", "Watch")
_MAY_READ_ARCHIVE: Final = ("GetJob", "GetVariableHistory")
_RANDOM_NAME: Final = re.compile("[0-9a-f]{32}")


class WriteGuard:
    """Wraps the blocking transport of a job's tool."""

    def __init__(self, transport: Any, runs: StepRuns, *, is_idempotent: bool) -> None:
        self._is_idempotent = is_idempotent
        self._transport = transport
        self._runs = runs

    def unary(self, method: Method[Any, Any], request: Any, **options: Any) -> Any:
        """Send a request."""
        self._check(method, request)
        with self._postponing(method) as sent:
            return self._transport.unary(sent, request, **options)

    def stream(self, method: Method[Any, Any], request: Any, **options: Any) -> Any:
        """Send a request and return its responses."""
        self._check(method, request)
        return self._transport.stream(method, request, **options)

    def _postponing(self, method: Method[Any, Any]) -> AbstractContextManager[Method[Any, Any]]:
        # `retries` permits only a few repeats, while an outage can cause any number.
        if method.name in _MAY_READ_ARCHIVE and self._is_idempotent and not any(enclosing_steps()):
            return self._runs.postponing(method)
        return nullcontext(method)

    def _check(self, method: Method[Any, Any], request: Any) -> None:
        if not method.name.startswith(_HARMLESS):
            self._runs.check_write()
            for what in _describe(request):
                self._runs.note_effect("write", what)


class AsyncWriteGuard(WriteGuard):
    """Wraps the async transport of a job's tool."""

    async def unary(self, method: Method[Any, Any], request: Any, **options: Any) -> Any:
        """Send a request."""
        if self._runs.wait is not None:
            # A coroutine that was resumed with an error can't see which exceptions its callers are handling.
            await asyncio.sleep(0)
        self._check(method, request)
        with self._postponing(method) as sent:
            return await self._transport.unary(sent, request, **options)


def _describe(request: Any) -> Iterator[str]:
    """The variables that a request writes, and the jobs that it would duplicate if it were repeated."""
    match request:
        case CommitRequest():
            yield from (f"variable {change.name}" for change in request.changes)
            for job in request.submits:
                if job.replace or _RANDOM_NAME.fullmatch(job.name):
                    yield f"job {job.tool}"
        case pb.SetVariableRequest() | pb.DeleteVariableRequest() | pb.RollbackVariableRequest():
            yield f"variable {request.variable_identifier}"
        case pb.RegisterVariableRequest():
            yield f"variable {request.name}"
        case pb.BatchSetVariablesRequest():
            yield from (f"variable {name}" for name in request.updates)
