"""Lets an async step finish when its task group cancels it because another step has failed.

The step stays in its caller's task, which owns context variables, cancel scopes and database sessions.
asyncio doesn't say why a task is cancelled, so we intercept `Task.cancel` and look at its caller. Any
cancellation that we don't recognise goes through.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from types import FrameType
from typing import Any

from snakepit._tools import _scopes
from snakepit.worker._calls._step_runs import WAIT_MAX_S, StepRun, StepRuns, enclosing_steps
from snakepit.worker._calls._suspension import Suspended, causes

Task = asyncio.Task[Any]
# Gets the frame that calls `cancel`, and returns whether to hold the cancellation back.
_Handler = Callable[[FrameType], bool]


@_scopes.async_scope
async def survive_siblings(runs: StepRuns, run: StepRun) -> AsyncIterator[None]:
    """Delay a cancellation that another step's failure has caused until the block ends."""
    task = asyncio.current_task()
    assert task is not None  # noqa: S101
    shield = _Shield(runs, run, task)
    try:
        with _intercept(task, shield.hold):
            yield
    finally:
        if shield.release():
            await asyncio.sleep(0)


class _Shield:
    """Holds back the cancellation of one step."""

    def __init__(self, runs: StepRuns, run: StepRun, task: Task) -> None:
        self._runs = runs
        self._run = run
        self._task = task
        self._held: contextlib.ExitStack | None = None
        # In a handler of one of these, every exception has it as its context, even the program's own.
        self._earlier_failures = runs.failures()

    def hold(self, caller: FrameType) -> bool:
        owners = self._owners(caller)
        # A group inside the step must be able to interrupt it.
        if not owners or self._run in enclosing_steps():
            return False
        if self._held is None:
            self._held = contextlib.ExitStack()
            loop = self._task.get_loop()
            deadline = min([loop.time() + WAIT_MAX_S, *_abandoned_deadlines(caller)])
            self._held.callback(loop.call_at(deadline, self.release).cancel)
            # A group cancels its tasks only once, so it wouldn't pass on a later timeout or the job's end.
            for owner in set(owners) - {self._task}:
                self._held.enter_context(_intercept(owner, self._follow_owner))
        return True

    def release(self) -> bool:
        """Deliver the cancellation. Returns whether there was one."""
        if self._held is None:
            return False
        self._held.close()
        self._held = None
        return type(self._task).cancel(self._task)

    def _follow_owner(self, caller: FrameType) -> bool:
        if not self._owners(caller):
            self.release()
        return False

    def _owners(self, caller: FrameType) -> list[Task]:
        """If a step's failure is behind this call of `cancel`, the tasks that will wait for this step."""
        error, task = sys.exception(), asyncio.current_task(self._task.get_loop())
        for frame in _library_frames(caller):
            group: Any = frame.f_locals.get("self")
            if isinstance(group, asyncio.TaskGroup) and self._has_failed(group):
                return [vars(group)["_parent_task"]]
            # The body of a group has raised, or one of an agent's parallel tools.
            is_group = isinstance(group, asyncio.TaskGroup) or _package(frame) == "pydantic_ai"
            if is_group and task is not None and self._is_failure(error):
                return [task]
        if not any(_library_frames(caller)):
            return []
        # A nested group or `wait_for` may be passing on the cancellation of its own task.
        owners = []
        while task is not None and isinstance(error, asyncio.CancelledError) and (group := _group_of(task)):
            owners.append(task)
            task = vars(group)["_parent_task"]
            if self._has_failed(group):
                return [*owners, task]
        return []

    def _has_failed(self, group: asyncio.TaskGroup) -> bool:
        return any(map(self._is_failure, getattr(group, "_errors", None) or ()))

    def _is_failure(self, error: BaseException | None) -> bool:
        """Whether an exception goes back to a wait, or to a step that has failed beside this one."""
        if isinstance(error, asyncio.CancelledError):
            return False
        failures = self._runs.failures().keys() - self._earlier_failures.keys()
        return any(isinstance(cause, Suspended) or id(cause) in failures for cause in causes(error))


class _Interceptor:
    """Stands in for the `cancel` method of one task."""

    def __init__(self, task: Task) -> None:
        self._task = task
        self.handlers: list[_Handler] = []

    def __call__(self, msg: object = None) -> bool:
        caller = sys._getframe(1)
        is_held = any(handler(caller) for handler in self.handlers.copy())
        return is_held or type(self._task).cancel(self._task, msg)


@_scopes.scope
def _intercept(task: Task, handler: _Handler) -> Iterator[None]:
    interceptor = task.cancel if isinstance(task.cancel, _Interceptor) else _Interceptor(task)
    task.cancel = interceptor  # type: ignore[method-assign]
    interceptor.handlers.append(handler)
    try:
        yield
    finally:
        interceptor.handlers.remove(handler)
        if not interceptor.handlers:
            del task.cancel


def _package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _library_frames(frame: FrameType | None) -> Iterator[FrameType]:
    """A frame and its callers, up to the program's own code."""
    while frame is not None:
        if _package(frame) in ("asyncio", "pydantic_ai"):
            yield frame
        elif frame.f_code is not _Interceptor.__call__.__code__:
            return
        frame = frame.f_back


def _group_of(task: Task) -> asyncio.TaskGroup | None:
    owners = (getattr(callback, "__self__", None) for callback, _ in getattr(task, "_callbacks", None) or ())
    return next((owner for owner in owners if isinstance(owner, asyncio.TaskGroup)), None)


def _abandoned_deadlines(caller: FrameType) -> Iterator[float]:
    """In Python 3.11, `asyncio.wait_for` stops enforcing its timeout once it is cancelled."""
    for frame in _library_frames(caller):
        if frame.f_code.co_name == "wait_for" and (timer := frame.f_locals.get("timeout_handle")):
            yield timer.when()
