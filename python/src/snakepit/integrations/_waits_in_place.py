"""Waits for a busy provider without suspending the job.

A tool or a graph's node can resume only from its beginning, so suspending its job for a request that it has
made would repeat its side effects.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import time
from typing import Any, Final

from snakepit._proto.session_v1_pb2 import StepResult
from snakepit._running import current
from snakepit._tools._durable import current_job
from snakepit._tools._hang_up import Abandoned, stop_scope
from snakepit._values import _encoding
from snakepit.errors import SnakepitError
from snakepit.integrations._providers import classify
from snakepit.worker._jobs import _provider_waits
from snakepit.worker._jobs._steps import NAME_BYTES_MAX

# The job keeps its slot while a request waits.
_WAIT_S_MAX: Final = 300
_POLL_S: Final = 0.1


class Waits:
    """The pauses between the tries of one request: `plan` each one, and then `pause`."""

    def __init__(self) -> None:
        self.count = 0
        self._call: Any = current.get() if current_job(None) else None
        self._busy: _provider_waits.ProviderBusy | None = None
        self._waited_s, self._due = 0.0, 0.0

    def plan(self, error: Exception) -> bool:
        """Whether to pause and try again. If not, the error is left to the job."""
        call, verdict = self._call, classify(error)
        if call is None or verdict is None or verdict.action != "wait":
            return False
        asked_ms = None if verdict.after_s is None else int(verdict.after_s * 1000)
        pause_s = _provider_waits.pause_ms(asked_ms, 1000, self.count) / 1000
        self._waited_s += pause_s
        limits = call.entry.idle_timeout_s, call.deadline and call.deadline - time.monotonic()
        if self._waited_s > min([_WAIT_S_MAX, *(it / 2 for it in limits if it)]) or self._has_ended():
            return False
        self.count += 1
        self._due = time.monotonic() + (0 if call.steps.skips_backoff else pause_s)
        self._busy = _provider_waits.ProviderBusy(verdict.after_s, verdict.status, verdict.message)
        return True

    def pause(self) -> None:
        """Sleep through the planned pause, if any. Nothing cancels a thread, so it watches the attempt."""
        if step := self._announcement():
            with contextlib.suppress(SnakepitError):
                self._call.callbacks.session(self._call)._sender.run(step)
        while left_s := self._next_sleep_s():
            time.sleep(left_s)
        self._busy = None

    async def pause_async(self) -> None:
        """See `pause`."""
        if step := self._announcement():
            with contextlib.suppress(SnakepitError):
                await self._call.callbacks.async_session(self._call)._sender.run(step)
        while left_s := self._next_sleep_s():  # noqa: ASYNC110
            await asyncio.sleep(left_s)
        self._busy = None

    def _announcement(self) -> Any:
        """A running job has no reason, so the name of a step shows why it waits."""
        # A workflow's journal has no place for it.
        if self._busy is None or self.count > 1 or self._call.entry.is_workflow:
            return None
        reason = _provider_waits.waiting_reason(_provider_waits.answer_of([self._busy], self._call))
        name = reason.encode(errors="replace")[:NAME_BYTES_MAX]
        key = hashlib.sha256(name).digest()
        result = StepResult(value=_encoding.encode(None)[0])
        return self._call.steps.stored.put(key, name.decode(errors="ignore"), result)

    def _next_sleep_s(self) -> float:
        if self._busy is not None and self._has_ended():
            # `until_stopped` may not have noticed a stop yet, and would pass an ordinary exception on.
            raise Abandoned if (stop := stop_scope.get()) and stop.is_set else self._busy
        return max(0, min(_POLL_S, self._due - time.monotonic()))

    def _has_ended(self) -> bool:
        call = self._call
        return bool(call.stop_reason or call.requested_stop or call.stop_request.is_set)
