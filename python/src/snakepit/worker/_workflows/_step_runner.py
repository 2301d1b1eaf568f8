"""Runs a workflow's steps: sync ones on its own thread, and async ones on the worker's event loop."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
from collections.abc import Callable
from dataclasses import dataclass, field
from queue import Empty, SimpleQueue
from typing import Any, Final

from snakepit._proto.snakepit_bridge_pb2 import ToolError
from snakepit._running import workflow_body, workflow_step
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._jobs import _attempts
from snakepit.worker._runtime._tool_loop import ToolLoop
from snakepit.worker._workflows import _outcomes
from snakepit.worker._workflows._journal import ClusterJournal, outside_body
from snakepit.worker._workflows._model import CANCELLED, Abort, Operation, Outcome, Retry, Verdict
from snakepit.worker._workflows._outcomes import Changes, Recorded
from snakepit.worker._workflows._step_session import StepSession

_POLLING_DELAY_MS_MAX: Final = 86_400_000


@dataclass(frozen=True, slots=True)
class StepCode:
    """The action of a step: its function, and how to store what that returns."""

    function: Callable[[], Any]
    record: Callable[[Any], Recorded]
    is_async: bool
    context: contextvars.Context = field(default_factory=contextvars.copy_context)


class StepRunner:
    """The steps of one attempt. Its public methods run on the workflow's thread."""

    def __init__(self, invocation: Invocation, journal: ClusterJournal, tools: ToolLoop) -> None:
        self._invocation = invocation
        self._journal = journal
        self._tools = tools
        self._finished: SimpleQueue[tuple[Operation, Outcome | Abort]] = SimpleQueue()
        self._uncollected: set[Operation] = set()
        # Only the event loop uses these two.
        self._tasks: dict[Operation, asyncio.Task[Outcome | Abort]] = {}
        self._has_finished = asyncio.Event()

    def launch(self, step: Operation) -> None:
        """Begin a try. A sync step has ended when this returns."""
        self._check_attempt()
        code: StepCode = step.action
        session = StepSession(self._invocation, self._journal, step.key)
        # A replay skips the step, so its context variables must not reach the workflow.
        context = code.context.copy()
        context.run(workflow_body.set, None)
        context.run(workflow_step.set, session)
        if code.is_async:
            self._uncollected.add(step)
            self._tools.post(self._start_task, step, session, context)
            return
        with outside_body():
            self._finished.put((step, context.run(self._run, step, session)))

    def cancel(self, step: Operation) -> None:
        """Cancel an async step's task."""
        self._tools.post(self._cancel_task, step)

    def collect(self, timeout_ms: int) -> list[tuple[Operation, Outcome]]:
        """The tries that have ended, after waiting up to this long for one."""
        finished = self._take_finished(timeout_ms / 1000)
        # Whatever has ended the attempt may also have made its steps fail.
        self._check_attempt()
        collected = []
        for step, outcome in finished:
            self._uncollected.discard(step)
            if isinstance(outcome, Abort):
                raise outcome
            collected.append((step, self._journal.limit_size(outcome, step)))
        return collected

    def close(self) -> None:
        """Cancel the steps that still run, and wait for them, so that they don't overlap the next attempt."""
        for step in self._uncollected:
            self.cancel(step)
        if self._uncollected:
            self._tools.run(self._wait_for_all())

    def _take_finished(self, timeout_s: float) -> list[tuple[Operation, Outcome | Abort]]:
        finished = []
        if not self._tools.needs_this_thread:
            with contextlib.suppress(Empty):
                finished.append(self._finished.get(timeout=timeout_s))
        elif self._finished.empty():
            with outside_body():
                self._tools.run(self._wait(timeout_s))
        while not self._finished.empty():
            finished.append(self._finished.get())
        return finished

    def _check_attempt(self) -> None:
        if self._invocation.stop_reason or self._invocation.requested_stop:
            raise Abort(Verdict("interrupted"))

    def _run(self, step: Operation, session: StepSession) -> Outcome | Abort:
        try:
            return self._success(step, session, step.action.function())
        except BaseException as error:
            return self._failure(session, error)

    async def _run_async(self, step: Operation, session: StepSession) -> Outcome | Abort:
        try:
            return self._success(step, session, await step.action.function())
        except BaseException as error:
            task = asyncio.current_task()
            if isinstance(error, asyncio.CancelledError) and task is not None and task.cancelling():
                session.close()
                raise
            return self._failure(session, error)

    def _success(self, step: Operation, session: StepSession, value: object) -> Outcome:
        request = session.close()
        return Outcome("ok", step.action.record(value), changes=None if request is None else Changes(request))

    def _failure(self, session: StepSession, error: BaseException) -> Outcome | Abort:
        session.close()
        if isinstance(error, Abort):
            return error
        if isinstance(error, KeyboardInterrupt):
            return Abort(Verdict("raised", value=error))
        wishes = ToolError()
        _attempts.add_wishes(wishes, error, self._invocation)
        delay_ms = wishes.retry_after_ms if wishes.HasField("retry_after_ms") else None
        if wishes.postpone and delay_ms is not None:
            delay_ms = min(delay_ms, _POLLING_DELAY_MS_MAX)
        retry = None if wishes.no_retry else Retry(delay_ms, is_polling=wishes.postpone)
        return _outcomes.failure(error, retry, with_traceback=not wishes.postpone)

    # --- on the event loop ---

    def _start_task(self, step: Operation, session: StepSession, context: contextvars.Context) -> None:
        task = asyncio.get_running_loop().create_task(self._run_async(step, session), context=context)
        task.add_done_callback(functools.partial(self._finish_task, step))
        self._tasks[step] = task

    def _cancel_task(self, step: Operation) -> None:
        if step in self._tasks:
            self._tasks[step].cancel()

    def _finish_task(self, step: Operation, task: asyncio.Task[Outcome | Abort]) -> None:
        del self._tasks[step]
        try:
            outcome = task.result()
        except BaseException as error:
            # A cancellation from anywhere else, such as a shutdown, says nothing about the step.
            outcome = CANCELLED if step.is_cancelled else self._journal.interruption(error)
        self._finished.put((step, outcome))
        self._has_finished.set()

    async def _wait(self, timeout_s: float) -> None:
        self._has_finished.clear()
        if self._finished.empty():
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await self._has_finished.wait()

    async def _wait_for_all(self) -> None:
        if self._tasks:
            await asyncio.wait(self._tasks.values())
