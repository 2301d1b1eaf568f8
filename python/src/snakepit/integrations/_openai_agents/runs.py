"""The state of an agent's run in a job, and the steps that it makes."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Awaitable, Callable, Collection
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Final, Literal

from snakepit._running import workflow_body
from snakepit.integrations._agent_steps import as_step, run_step
from snakepit.integrations._result_parts import run_in_parts
from snakepit.integrations._run_inputs import RunInputs
from snakepit.integrations._unanswered import Abridger
from snakepit.worker._workflows._stop_scopes import current_scope


@dataclass(kw_only=True)
class Settings:
    """What an agent's run shares with those of its sub-agents."""

    require_stream_end: bool
    ignore: Collection[str] = ()
    inline: Collection[str] = ()
    # A chat turn keeps its own requests and tools in its history, and compares no inputs.
    is_turn: bool = False
    # The copies of agents, with their originals. The SDK recognises an agent by its identity.
    copies: dict[tuple[int, bool], tuple[Any, Any]] = field(default_factory=dict)
    # The provider's error that is ending the run. The SDK wraps whatever a tool raises.
    failure: Exception | None = None
    # Whether the provider has ended the latest response at its token limit.
    is_at_token_limit: bool = False


@dataclass(kw_only=True)
class Run:
    """One call of the SDK's runner."""

    settings: Settings
    # The call of the tool that has started it.
    parent: Call | None = None
    # Whether its requests and tools are steps.
    is_recorded: bool
    # Its own `RunConfig`, which tells it from the runs that its guardrails start.
    config: Any = None
    # The agent with which it began, and the last item of its input.
    agent_name: str = ""
    prompt: Any = None
    inputs: RunInputs | None = None
    on_text: Callable[[str], object] | None = None
    # In a chat turn: the calls that replace the first response, and the one among them that is approved.
    resumed_calls: list[Any] = field(default_factory=list)
    approved_id: str = ""
    # In a chat turn: the saved calls that have read a skill.
    skill_reads: list[Any] = field(default_factory=list)
    # In a chat turn: called with the id of a tool call before its sub-agent begins.
    on_sub_agent: Callable[[str], Awaitable[None]] | None = None
    # In a chat turn: runs the tool call with this id, and gives it its own idempotency key.
    run_call: Callable[[str, Callable[[], Awaitable[Any]]], Awaitable[Any]] | None = None
    # In a chat turn: shortens a request that the provider has refused.
    abridger: Abridger[Any] | None = None
    # One future for each of its tool calls that is still running.
    running: set[asyncio.Future[None]] = field(default_factory=set)


@dataclass
class Call:
    """One call of a tool."""

    run: Run
    id: str
    # Whether suspending the job would run the program's code again: this tool's, or an enclosing one's.
    has_effects: bool
    # The error of a sub-agent that a later attempt may overcome. The SDK would only tell the model.
    failure: Exception | None = None
    # Whether it runs as a step, and whether it has started a sub-agent with tools there in a workflow.
    is_step: bool = False
    has_hidden_tools: bool = False


current_run: Final[ContextVar[Run | None]] = ContextVar("snakepit_sdk_run", default=None)
current_call: Final[ContextVar[Call | None]] = ContextVar("snakepit_sdk_call", default=None)


def inputs_of(settings: Settings, history: object, context: object) -> RunInputs | None:
    """The digests that tie stored answers to a run."""
    if settings.is_turn:
        return None
    option = "SnakepitRunner(ignore=[{}])"
    return RunInputs(
        history=history, deps=context, ignore=settings.ignore, option=option, deps_name="context"
    )


async def record(
    name: str,
    key: list[Any],
    function: Callable[[], Awaitable[list[Any]]],
    on_stop: Literal["interrupt", "skip"],
) -> list[Any]:
    """Run or replay a step of any size. A workflow's stop skips it, or also interrupts it."""
    body: Any = workflow_body.get()
    scope: Any = None if body is None else current_scope.get()

    async def keyed(key: list[Any]) -> list[Any]:  # noqa: ARG001
        return await function()

    async def run_guarded(fitted: Any, name: str, key: list[Any]) -> Any:
        guard = functools.partial(scope.guard, interrupts=on_stop == "interrupt")
        return await body.call_step_async(as_step(fitted, name), (key,), {}, guard)

    result: list[Any] = await run_in_parts(keyed, name, key, run=run_step if scope is None else run_guarded)
    return result
