"""The retries of a step outside a workflow. They happen inside the attempt, which keeps its slot."""

from __future__ import annotations

import asyncio
import contextlib
import time
from typing import TYPE_CHECKING, Final

from snakepit._proto.snakepit_bridge_pb2 import ToolError
from snakepit.worker._calls._step_runs import StepRun

if TYPE_CHECKING:
    from snakepit.worker._calls._invocation import Invocation

_DELAY_MS_DEFAULT: Final = 1000
_BACKOFF_MS_MAX: Final = 600_000
# How soon a pause notices that its attempt has ended.
_POLL_S: Final = 0.1


class Retries:
    """The tries of one call. After the last one, the job's own retries apply."""

    def __init__(self, job: Invocation, run: StepRun, retries: int | None, delay_ms: int | None) -> None:
        self._job, self._run = job, run
        self._retries, self._delay_ms = retries, delay_ms
        self._failures = 0

    def pause(self, error: Exception) -> bool:
        """Wait for the next try. Returns False if there is none."""
        if (due := self._plan(error)) is None:
            return False
        while time.monotonic() < due and self._may_continue():
            time.sleep(max(0, min(_POLL_S, due - time.monotonic())))
        return self._may_continue()

    async def pause_async(self, error: Exception) -> bool:
        """See `pause`."""
        if (due := self._plan(error)) is None:
            return False
        while time.monotonic() < due and self._may_continue():  # noqa: ASYNC110
            await asyncio.sleep(min(_POLL_S, due - time.monotonic()))
        return self._may_continue()

    def _plan(self, error: Exception) -> float | None:
        """When the next try is due, by the monotonic clock."""
        # `snakepit.step` is imported in clients too, which don't need the rest of the worker.
        from snakepit.worker._jobs._attempts import add_wishes

        steps, wishes = self._job.steps, ToolError()
        add_wishes(wishes, error, self._job)
        if wishes.no_retry or wishes.postpone:
            return None
        has_tries = self._failures < (self._retries or 0)
        if not has_tries or not self._is_repeatable():
            if self._delay_ms is not None and not wishes.HasField("retry_after_ms"):
                with contextlib.suppress(AttributeError):
                    error.retry_after_s = self._delay_ms / 1000  # type: ignore[attr-defined]
            if has_tries:
                subject = f"the step {self._run.name} was not retried"
                message = (
                    f"{subject}, because that would repeat its changes to the tool's transaction; "
                    "hint: make them after the step, or use @workflow"
                )
                error.add_note(message)
                self._job.note_loss(message, subject)
            return None
        first_ms = _DELAY_MS_DEFAULT if self._delay_ms is None else self._delay_ms
        delay_ms = min(first_ms << min(40, self._failures), max(first_ms, _BACKOFF_MS_MAX))
        if wishes.HasField("retry_after_ms"):
            delay_ms = wishes.retry_after_ms
        self._failures += 1
        steps.begin_retry(self._run)
        return time.monotonic() + (0 if steps.skips_backoff else delay_ms / 1000)

    def _is_repeatable(self) -> bool:
        """Only a new attempt can discard a transaction's changes. Plain assignments needn't be discarded."""
        writes = self._run.writes
        operations = (operation for batch in writes.batches for operation in batch)
        return all(
            isinstance(it, tuple) and it[1].replaces and it[0] not in writes.reads for it in operations
        )

    def _may_continue(self) -> bool:
        job = self._job
        is_stopped = job.stop_reason or job.requested_stop or (job.stop_request and job.stop_request.is_set)
        return not (is_stopped or job.has_timed_out or job.steps.has_failed)
