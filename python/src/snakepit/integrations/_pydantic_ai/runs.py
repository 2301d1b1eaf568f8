"""Follows the beginning of every agent run: to let a workflow's stop end it, and to give sub-agents steps.

pydantic-ai has no hook for the runs of other agents, nor one in the task of a run's caller. So this wraps
`Agent.iter`, where every run begins.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import AsyncIterator, Callable
from typing import TYPE_CHECKING, Any, Final, Literal, cast

import pydantic_ai as ai
from pydantic_ai import durable_exec

from snakepit._running import current, workflow_body, workflow_step
from snakepit.integrations._agent_steps import as_step
from snakepit.integrations._pydantic_ai import internals
from snakepit.integrations._pydantic_ai.run import running_call
from snakepit.worker._jobs._hazards import warn_of_loss
from snakepit.worker._workflows._model import OWN_BRANCH
from snakepit.worker._workflows._stop_scopes import current_scope

if TYPE_CHECKING:
    from snakepit.worker._calls._invocation import Invocation
    from snakepit.worker._workflows._body import Body
    from snakepit.worker._workflows._model import StepCall

# The option of a step that an earlier release hasn't begun.
_FOLLOWS_SUB_AGENTS: Final = "follows sub-agents"


def watch(with_steps: Callable[[Any, Any], list[Any]]) -> None:
    """Follow all runs from now on. `with_steps` completes the capabilities of an agent's run."""
    start: Any = ai.Agent.iter

    @functools.wraps(start)
    def checked(agent: ai.Agent[Any, Any], /, *positional: Any, **named: Any) -> Any:
        workflow, call = workflow_body.get(), running_call.get()
        is_nested = workflow is not None and current_scope.get() is not None
        if is_nested or (call is not None and call.follows_sub_agents):
            given = list(named.get("capabilities") or ())
            completed = with_steps(agent, given)
            # Journals without this branch have only the steps that such a sub-agent's tools have called.
            if len(completed) > len(given) and (not workflow or workflow.changed(f"{OWN_BRANCH}sub-agents")):
                named["capabilities"] = completed
        run = start(agent, *positional, **named)
        if workflow is None:
            return run
        if internals.has_concurrency_limit(agent):
            warn_of_loss(
                cast("Invocation", current.get()),
                "runs an agent with max_concurrency, which blocks a job that has to wait for another one; "
                "hint: use ConcurrencyLimitedModel, or @workflow(running_max=…)",
            )
        return _stoppable(agent, run)

    ai.Agent.iter = checked  # type: ignore[method-assign,assignment]


def body() -> Body:
    """The workflow's function, which must be the caller."""
    return cast("Body", workflow_body.get())


async def call_step(
    function: Callable[..., Any], name: str, *arguments: Any, on_stop: Literal["interrupt", "skip"]
) -> Any:
    """Run a step of the current run. After a stop, it doesn't begin, and may also be interrupted."""
    scope = current_scope.get()
    has_run = False

    @functools.wraps(function)
    async def run(*positional: Any) -> Any:
        nonlocal has_run
        has_run = True
        with internals.threads(are_allowed=True):
            return await function(*positional)

    def guard(step: StepCall) -> None:
        if scope is None:
            # A workflow that has only read a stop still gets it at its next wait, but not during a 429.
            step.stop_ends_pause = False
        else:
            scope.guard(step, interrupts=on_stop == "interrupt")
        if on_stop == "skip":
            step.options = [*step.options, _FOLLOWS_SUB_AGENTS]

    try:
        return await body().call_step_async(as_step(run, name), arguments, {}, guard)
    finally:
        # pydantic-ai drops the spans and metrics that cover only replayed steps.
        durable_exec.record_durable_unit(executed=has_run)


def follows_sub_agents() -> bool:
    """In the step of a tool or of output code: whether it began under today's rule for sub-agents."""
    return _FOLLOWS_SUB_AGENTS in cast("Any", workflow_step.get()).step.options


def is_ending() -> bool:
    """In a step: whether a stop is about to end the current run."""
    return (scope := current_scope.get()) is not None and scope.is_ending


def has_begun(function: Callable[..., Any], name: str, *arguments: Any) -> bool:
    """Whether an earlier attempt has begun that step."""
    return body().has_begun(as_step(function, name), arguments)


@contextlib.asynccontextmanager
async def _stoppable(self: object, run: Any) -> AsyncIterator[Any]:  # noqa: ARG001
    """To infer an agent's name, pydantic-ai skips the frames in which `self` is that agent."""
    with body().stop_scope():
        async with run as entered:
            yield entered
