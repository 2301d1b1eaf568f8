"""The `workflow` decorator, and what a workflow uses for time and for changes to its code."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Final, overload

from snakepit._keywords import check_options
from snakepit._running import workflow_body, workflow_step
from snakepit._tools._callables import is_stream
from snakepit._tools._durable import durable, require_workflow
from snakepit._tools._references import Names, own_names, reachable
from snakepit._tools._tool import F, metadata_of
from snakepit._values._durations import to_remaining_ms
from snakepit.errors import Invalid

# The key in a tool's metadata by which nodes and workers recognize a workflow.
MARK: Final = "snakepit.workflow"
_OPTIONS: Final = [name for name in inspect.signature(durable).parameters if name != "idle_timeout_s"]


@overload
def workflow(function: F, /) -> F: ...
@overload
def workflow(
    description: str = "",
    *,
    serial: bool = False,
    running_max: int = 0,
    rate: str | None = None,
    retries: int = 0,
    retry_delay_s: float | timedelta | None = None,
    timeout_s: float | timedelta | None = None,
    name: str = "",
    required_variables: Sequence[str] = (),
    thread_sensitive: bool = False,
    version: object = None,
    annotations: object = None,
    metadata: Mapping[str, object] | None = None,
) -> Callable[[F], F]: ...
def workflow(description: Any = "", *, metadata: Mapping[str, object] | None = None, **options: Any) -> Any:
    """Define a workflow: a durable tool that has the same effects and result however often it is interrupted.

    Its steps, session operations and waits are recorded in a journal. After a crash or a wait, the function
    runs again from the start, and gets the recorded outcomes. So put I/O and randomness in steps, and use
    `now`. If the function no longer makes the recorded calls, the job is blocked before any new effect.

    The options are those of `durable`. `retries` and `retry_delay_s` are the defaults for each step; an
    uncaught exception fails the job. `timeout_s`, `rate` and `running_max` apply to attempts, so they don't
    count the time that the job is suspended. A workflow can't be a generator or take a `Transaction`.
    """
    check_options("@workflow", options, _OPTIONS)
    if options.get("idempotent") is False:
        hint = "omit it; a workflow resumes after every crash, and its unfinished step runs again"
        raise Invalid(f"idempotent=False has no effect on a workflow; {hint}", hint=hint)
    is_bare = not isinstance(description, str) and description is not None
    mark_durable = durable(
        "" if is_bare else description, metadata={**(metadata or {}), MARK: "true"}, **options
    )

    def mark(function: F) -> F:
        if is_stream(function):
            hint = "stream from a step with session.emit"
            raise Invalid(f"the workflow {function.__name__} can't yield; {hint}", hint=hint)
        return mark_durable(function)

    return mark(description) if is_bare else mark


@functools.lru_cache(maxsize=1024)
def names_in(function: Callable[..., Any]) -> Names:
    """The names that a workflow's function and its helpers use, apart from its steps."""
    return own_names(reachable(function, skip=_runs_outside_workflow))


def _runs_outside_workflow(function: Any) -> bool:
    if (marked := metadata_of(function)) is not None:
        return MARK not in marked.metadata
    # Our only other wrappers are steps.
    return bool(function.__globals__.get("__name__", "").startswith("snakepit."))


def sleep(seconds: float | timedelta) -> None:
    """Suspend the current sync workflow for this long, without holding a worker.

    To sleep until a date, pass ``date - now()``. In an async workflow, use `asyncio.sleep`.
    """
    body = require_workflow("sleep")
    body.sleep(to_remaining_ms("seconds", seconds) / 1000)


def now() -> datetime:
    """Return the time in UTC, such that a replay of the current workflow gets the same.

    In a workflow's function, it is the time of the latest step, session operation or wait, and follows
    `advance_s` in unit tests. In steps and outside workflows, it is the ordinary time.
    """
    body = workflow_body.get()
    return datetime.now(UTC) if body is None else datetime.fromtimestamp(body.now_ms() / 1000, UTC)


def changed(name: str) -> bool:
    """Guard a change to a workflow that has open jobs, as the condition of an `if`.

    It returns False only if the calls that the job has recorded fit the old code better, so the two branches
    must differ in such a call. Once it has returned True, that answer stands for as long as the journal
    replays with it. You can add it after a deploy has blocked jobs, and remove it once the old jobs have
    finished. A step gets the answer of its workflow. Outside workflows, it returns True.
    """
    scope = workflow_body.get() or workflow_step.get()
    return scope is None or scope.changed(str(name))
