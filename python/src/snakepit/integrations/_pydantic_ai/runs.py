"""Follows the beginning of every agent run: to let a workflow's stop end it, and to warn of sub-agents.

pydantic-ai has no hook for the runs of other agents, nor one in the task of a run's caller. So this wraps
`Agent.iter`, where every run begins.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import AsyncIterator, Callable
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, Literal, cast

import pydantic_ai as ai

from snakepit._running import current, workflow_body, workflow_step
from snakepit.integrations._pydantic_ai.effects import has_concurrency_limit
from snakepit.integrations._pydantic_ai.fidelity import warn_early
from snakepit.worker._jobs._hazards import warn_of_loss
from snakepit.worker._jobs._steps import Step
from snakepit.worker._workflows._stop_scopes import current_scope

if TYPE_CHECKING:
    from snakepit.worker._calls._invocation import Invocation
    from snakepit.worker._workflows._body import Body
    from snakepit.worker._workflows._model import StepCall

# The key in a tool's metadata that makes it run in the workflow's function.
DELEGATES: Final = "snakepit_delegates"

# The name of the step whose tool or output code is running.
calling_step: Final = ContextVar("snakepit_agent_step", default="")


def watch(has_steps: Callable[[Any, Any], bool]) -> None:
    """Follow all runs from now on. `has_steps` gets the agent, and the extra capabilities of its run."""
    start: Any = ai.Agent.iter

    @functools.wraps(start)
    def checked(agent: ai.Agent[Any, Any], /, *positional: Any, **named: Any) -> Any:
        if (step := calling_step.get()) and workflow_step.get() is not None:
            _warn_of_sub_agent(step)
        elif step and not has_steps(agent, named.get("capabilities")):
            problem = f"a sub-agent in the step {step} has no steps, so it starts over with new tool call ids"
            warn_early(problem, hint="create it with capabilities=[SnakepitSteps()]")
        run = start(agent, *positional, **named)
        if workflow_body.get() is None:
            return run
        if current_scope.get() is not None and not has_steps(agent, named.get("capabilities")):
            _warn(
                "runs a sub-agent without steps, whose requests and tools run again in every replay; "
                "hint: create it with capabilities=[SnakepitSteps()]"
            )
        if has_concurrency_limit(agent):
            _warn(
                "runs an agent with max_concurrency, which blocks a job that has to wait for another one; "
                "hint: use ConcurrencyLimitedModel, or @workflow(running_max=…)"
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
    guard = (
        _run_in_full if scope is None else functools.partial(scope.guard, interrupts=on_stop == "interrupt")
    )
    return await body().call_step_async(_step(function, name), arguments, {}, guard)


def _run_in_full(step: StepCall) -> None:
    """A workflow that has only read a stop still gets it at its next wait, but not during a 429."""
    step.stop_ends_pause = False


def is_ending() -> bool:
    """In a step: whether a stop is about to end the current run."""
    return (scope := current_scope.get()) is not None and scope.is_ending


def has_begun(function: Callable[..., Any], name: str, *arguments: Any) -> bool:
    """Whether an earlier attempt has begun that step."""
    return body().has_begun(_step(function, name), arguments)


def _step(function: Callable[..., Any], name: str) -> Step:
    return Step(function, name, each_call=True, retries=None, retry_delay_s=None, timeout_s=None, ignore=())


@contextlib.asynccontextmanager
async def _stoppable(self: object, run: Any) -> AsyncIterator[Any]:  # noqa: ARG001
    """To infer an agent's name, pydantic-ai skips the frames in which `self` is that agent."""
    with body().stop_scope():
        async with run as entered:
            yield entered


def _warn_of_sub_agent(step: str) -> None:
    hint = f'move the tool\'s other I/O into steps, and mark it with metadata={{"{DELEGATES}": True}}'
    if step == "output":
        hint = "return the sub-agent's input as the output, and run it from the workflow"
    _warn(
        f"runs a sub-agent inside the step {step}, so a retry repeats all of its requests and tools, which "
        f"share one idempotency key; hint: {hint}"
    )


def _warn(problem: str) -> None:
    warn_of_loss(cast("Invocation", current.get()), problem)
