"""Lets a stop end a library's loop, which goes from step to step and never waits.

The steps of such a loop are *parked* once a stop is requested: they do nothing more, and the stop doesn't
wait for them. Its entry then cancels them like any wait.

Other tasks can put that entry off forever, by going from step to step too. So the start of such a step ends
the scopes, once their own steps have finished.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from typing import Any, Final, Literal, cast

from snakepit._running import StopRequest, current
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._workflows._model import StepCall

# The option of a start entry that was recorded after the request to stop.
_AFTER_STOP: Final = "after stop"


class StopScope:
    """A part of the current task that a stop cancels, even if that isn't the workflow's main task."""

    def __init__(self, request: StopRequest) -> None:
        self._request = request
        self.task = cast("asyncio.Task[Any]", asyncio.current_task())
        self._earlier_cancels = self.task.cancelling()
        # A stored stop without the option `ENDS_SCOPES` leaves the scope `exempt`.
        self.state: Literal["open", "stopped", "exempt", "left"] = "open"

    @property
    def is_ending(self) -> bool:
        """In a step: whether a stop has been requested that will end this scope."""
        return self.state == "open" and self._request.is_set

    def cancel(self) -> None:
        """Cancel the task, unless it has left the scope, or the main task's cancellation has reached it."""
        if self.state == "stopped" and self.task.cancelling() <= self._earlier_cancels:
            self.task.cancel()

    def guard(self, step: StepCall, *, interrupts: bool) -> None:
        """Keep a new async step from beginning after a stop. With `interrupts`, also end it while it runs."""
        if self.state == "stopped":
            raise asyncio.CancelledError
        if self.state != "open":
            return
        function = step.code
        step.stop_ends_pause = interrupts or None
        # A start from before the request may have had effects in an earlier attempt, so that step finishes.
        step.options = [_AFTER_STOP] if self._request.is_set else []

        async def run() -> Any:
            if self.is_ending and (interrupts or _AFTER_STOP in step.options):
                return await _park(step)
            if not interrupts or self.state != "open":
                return await function()
            try:
                async with asyncio.timeout(None) as timeout:
                    with self._on_stop(lambda: timeout.reschedule(0)):
                        return await function()
            except Exception:
                # A library may turn the cancellation into an error of its own.
                if not timeout.expired():
                    raise
            return await _park(step)

        step.code = run

    @contextlib.contextmanager
    def _on_stop(self, callback: Callable[[], None]) -> Iterator[None]:
        """Call it once on this loop, if the job is stopped during the block."""
        loop = asyncio.get_running_loop()
        due = [callback]

        def call() -> None:
            if due:
                due.pop()()

        def listener() -> None:
            loop.call_soon_threadsafe(call)

        self._request.listeners.append(listener)
        try:
            if self._request.is_set:
                listener()
            yield
        finally:
            due.clear()
            self._request.listeners.remove(listener)


current_scope: Final[ContextVar[StopScope | None]] = ContextVar("snakepit_stop_scope", default=None)


def is_overtaking(step: StepCall, scopes: Iterable[StopScope], busy_steps: Iterable[StepCall]) -> bool:
    """Whether a new step is outside the scopes that are ending, and those only wait for the stop."""
    return any(scope.is_ending for scope in scopes) and not any(map(_is_inside, (step, *busy_steps)))


def _is_inside(step: StepCall) -> bool:
    scope = step.context.get(current_scope)
    return scope is not None and scope.state == "open"


async def _park(step: StepCall) -> None:
    """Wait for the cancellation."""
    step.is_parked = True
    if (wake := cast("Invocation", current.get()).wake) is not None:
        wake()
    await asyncio.get_running_loop().create_future()
