"""The capability that runs an agent's model requests, tools and output code as steps."""

from __future__ import annotations

from collections.abc import AsyncIterable, Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import Any, Self

import pydantic_ai as ai
from pydantic_ai.agent import AbstractAgent
from pydantic_ai.capabilities import AbstractCapability, CombinedCapability, ProcessEventStream

from snakepit._running import workflow_body, workflow_step
from snakepit._tools._durable import current_job
from snakepit.integrations._pydantic_ai import internals, mcp
from snakepit.integrations._pydantic_ai.events import EventSteps
from snakepit.integrations._pydantic_ai.fidelity import cannot_replay
from snakepit.integrations._pydantic_ai.job import JobRun
from snakepit.integrations._pydantic_ai.run import Run, WaitingInPlace, outer_options, running_call
from snakepit.integrations._pydantic_ai.workflow import Outermost, StepRun, WorkflowRun
from snakepit.worker._workflows._model import OWN_BRANCH


@dataclass
class SnakepitSteps(AbstractCapability[Any]):
    """A capability that makes each model request and each tool call of an agent a `step` of the current job.

    Tokens stream live, and a later attempt replays the stored responses and results, along with changes to
    `deps`, usage, events and enqueued messages. Output functions, output validators and the answers to
    approvals are steps too. Sub-agents that lack this capability get it, with the same `ignore` and
    `require_stream_end`. Outside a job, it does nothing.

    A tool runs at least once, and its `tool_call_id` is the same in every attempt, so use that as an
    idempotency key. The `idle_timeout_s` of an async job doesn't count the time in tools.

    The job waits out a provider's 429, and a 408, 409 or 5xx with `Retry-After`, without using a retry. It
    fails at once if no wait can help, as after another 4xx or with an exhausted quota.

    In a workflow, use `await agent.run(…)`, which `Job.stop` ends with `CancelledError`. Tools must not
    change `deps`. Give a tool that runs a sub-agent ``metadata={"snakepit_delegates": True}``. Otherwise
    that run is part of the tool's step, and blocks the job if the sub-agent has tools.

    - `event_stream_handler`: gets the events of models and tools, as in pydantic-ai, but not again in a
      replay. It runs inside steps, so in a workflow it can call `AsyncSession.emit`.
    - `ignore`: the inputs that may differ in a replay: ``"history"``, ``"deps"``, or a field such as
      ``"deps.request_id"``. If any other differs, the job is blocked, because the stored answer may be
      somebody else's. Secrets, datetimes and clients aren't compared, and neither are chat turns.
    - `require_stream_end`: retry a response whose stream ends without the provider's end marker. Turn this
      off only for a provider that never sends one.
    """

    event_stream_handler: Callable[[ai.RunContext[Any], AsyncIterable[Any]], Awaitable[None]] | None = field(
        default=None, kw_only=True
    )
    ignore: Collection[str] = field(default=(), kw_only=True)
    require_stream_end: bool = field(default=True, kw_only=True)

    def for_agent(self, agent: AbstractAgent[Any, Any]) -> Self:
        """Keep `async with agent:` from connecting to MCP servers in a workflow's function."""
        toolsets = internals.own_toolsets(agent)
        toolsets[:] = map(mcp.adapt, toolsets)
        return self

    async def for_run(self, ctx: ai.RunContext[Any]) -> AbstractCapability[Any]:
        """Add the steps of one run."""
        handler = self.event_stream_handler
        # Each capability costs time in every hook, so this one stays only if the program may need it.
        is_plain = type(self) is SnakepitSteps and self.id is None
        parts: list[AbstractCapability[Any]] = [] if is_plain else [self]
        if (body := workflow_body.get()) is not None:
            run = WorkflowRun(self)
            parts = [Outermost(run), *parts, run]
            # A job that began without the handler gets only the models' events, which add no steps.
            if handler is not None and body.changed(f"{OWN_BRANCH}event steps"):
                parts.append(EventSteps(handler, is_live=lambda: False))
        elif current_job(None) is not None and workflow_step.get() is None:
            parts.append(own := JobRun(self, ctx))
            if handler is not None:
                parts.append(EventSteps(handler, is_live=lambda: own.is_response_live))
        else:
            parts = [self] if workflow_step.get() is None else [*parts, StepRun(self)]
            if handler is not None:
                parts.append(ProcessEventStream(handler))
        if body is None and (running_call.get() is not None or workflow_step.get() is not None):
            parts.insert(0, WaitingInPlace())
        return CombinedCapability(parts) if len(parts) > 1 else parts[0]

    async def before_run(self, ctx: ai.RunContext[Any]) -> None:
        """Refuse to run without steps."""
        if current_job(None) is not None and not contains([ctx.root_capability], Run):
            problem = "a subclass of SnakepitSteps overrides for_run"
            cannot_replay(problem, hint="return await super().for_run(ctx)", loses_state=True)


# Other capabilities may order themselves by this class.
SnakepitSteps.register(Run)


def with_steps(agent: AbstractAgent[Any, Any], extra: Sequence[Any] | None) -> list[Any]:
    """The extra capabilities of a run, with `SnakepitSteps` unless they or the agent have it."""
    if contains([agent.root_capability, *(extra or ())], SnakepitSteps):
        return [*(extra or ())]
    outer = outer_options.get() or SnakepitSteps()
    return [*(extra or ()), SnakepitSteps(ignore=outer.ignore, require_stream_end=outer.require_stream_end)]


def contains(capabilities: Sequence[object], kind: type) -> bool:
    """Whether any of these capabilities, or a part of one, has this class."""
    present: list[object] = []
    for capability in capabilities:
        if isinstance(capability, AbstractCapability):
            capability.apply(present.append)
    return any(isinstance(it, kind) for it in present)
