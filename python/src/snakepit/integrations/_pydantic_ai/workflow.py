"""Runs an agent in a workflow. The names and arguments of these steps are their keys, so never change them.

Steps run on another event loop, and may hand back only what they record. So they wrap the model and the
toolset, rather than the handlers of hooks, which change the run. All hooks run in the workflow's function.
"""

from __future__ import annotations

import copy
import dataclasses
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any, Final, NoReturn

import pydantic_ai as ai
from pydantic_ai.capabilities import AbstractCapability, CapabilityOrdering
from pydantic_ai.models import Model

from snakepit._tools._durable import mark_final, shared_key
from snakepit.integrations._pydantic_ai import effects, events, outcomes, results, runs, telemetry
from snakepit.integrations._pydantic_ai.deps import Tracker
from snakepit.integrations._pydantic_ai.fidelity import cannot_replay
from snakepit.integrations._pydantic_ai.requests import RecordedModel, Request

_CHANGED: Final = "changed_deps"
# Whether the current run has `WorkflowSteps`.
is_recorded: Final = ContextVar("snakepit_agent_is_recorded", default=False)


class WorkflowSteps(AbstractCapability[Any]):
    """What `SnakepitSteps` adds to one run in a workflow."""

    request: Request

    def __init__(self, handler: events.Handler | None) -> None:
        self._handler = handler

    def get_ordering(self) -> CapabilityOrdering:
        """Keep the wrappers of other capabilities outside the steps."""
        return CapabilityOrdering(position="innermost")

    async def wrap_run(self, ctx: ai.RunContext[Any], *, handler: Any) -> Any:
        """Call sync hooks and instructions without a thread."""
        if ctx.deadline is not None:
            cannot_replay("its deadline depends on the system clock", hint="use asyncio.timeout")
        is_recorded.set(True)
        with effects.threads(are_allowed=False):
            return await handler()

    async def wrap_model_request(self, ctx: ai.RunContext[Any], *, request_context: Any, handler: Any) -> Any:
        """Let the agent handle a model's errors. If it gives up on a transient one, wait for a model."""
        if request_context.streaming and self._handler is None:
            hint = "use agent.run, and pass your handler to SnakepitSteps(event_stream_handler=…)"
            cannot_replay("only a step can read a model's stream", hint=hint)
        has_hooks = any(not isinstance(it, LastResort) for it in effects.with_model_error_hooks(ctx))
        request = self.request = Request(ctx, self._handler, has_error_hooks=has_hooks)
        root: Any = ctx.root_capability
        attempt = handler(request_context)
        while True:
            try:
                return await attempt
            except ai.FallbackExceptionGroup:
                # The last model's response was rejected, which `LastResort` doesn't see.
                if not request.may_recover:
                    raise
            response = await request.wait_for_any()
            attempt = root.after_model_request(ctx, request_context=request_context, response=response)

    def get_wrapper_model(self, model: Model) -> Model:
        """Make each request a step."""
        return RecordedModel(model, self.request)

    def get_wrapper_toolset(self, toolset: ai.AbstractToolset[Any]) -> ai.AbstractToolset[Any]:
        """Make each tool call a step."""
        return _Toolset(toolset, self._handler)

    async def wrap_output_process(
        self, ctx: ai.RunContext[Any], *, output_context: Any, output: Any, handler: Any
    ) -> Any:
        """Run an output function and the output validators as a step. They get the run's own context."""
        if not output_context.has_function and not effects.has_output_validators(ctx):
            return await handler(output)
        usage = copy.deepcopy(ctx.usage)

        async def process(extras: dict[str, Any]) -> Any:
            state = effects.run_state(ctx)
            try:
                return await handler(output)
            finally:
                if ctx.usage.requests != usage.requests:
                    extras["usage"] = copy.deepcopy(ctx.usage)
                if effects.run_state(ctx) != state:
                    problem = "in a workflow, output code can't change messages or the state of capabilities"
                    raise mark_final(ai.UserError(problem))

        outcome, value, extras = await _run_code(ctx, "output", {}, process)
        if "usage" in extras:
            vars(ctx.usage).update(vars(extras["usage"]))
        return outcomes.deliver(outcome, value)


class LastResort(AbstractCapability[Any]):
    """Gets a model's error after all of the agent's own hooks."""

    def __init__(self, steps: WorkflowSteps) -> None:
        self._steps = steps

    def get_ordering(self) -> CapabilityOrdering:
        """Error hooks run from the inside out."""
        return CapabilityOrdering(position="outermost")

    async def on_model_request_error(
        self,
        ctx: ai.RunContext[Any],  # noqa: ARG002
        *,
        request_context: Any,  # noqa: ARG002
        error: Exception,
    ) -> NoReturn:
        """Make another attempt, which waits for a model, unless a hook has decided how the run goes on."""
        request = self._steps.request
        if not request.may_recover or isinstance(error, ai.ModelRetry | ai.UsageLimitExceeded):
            raise error
        request.stop_deferring()
        raise ai.RetryModelRequest


@dataclasses.dataclass
class _Toolset(ai.WrapperToolset[Any]):
    handler: events.Handler | None

    async def call_tool(
        self, name: str, tool_args: dict[str, Any], ctx: ai.RunContext[Any], tool: Any
    ) -> Any:
        # Validated arguments can have fresh defaults, such as ids.
        arguments = effects.sent_arguments(ctx)
        is_marked = (tool.tool_def.metadata or {}).get(runs.DELEGATES)
        if is_marked and not runs.has_begun(_begin, f"tool {name}", ctx.tool_call_id, arguments):
            await runs.call_step(_begin, f"delegate {name}", ctx.tool_call_id, arguments, on_stop="skip")
            return await self.wrapped.call_tool(name, tool_args, ctx, tool)
        isolated = effects.isolated(ctx)

        async def call(extras: dict[str, Any]) -> Any:
            own = dataclasses.replace(
                isolated, usage=copy.deepcopy(isolated.usage), messages=copy.deepcopy(isolated.messages)
            )
            try:
                async with events.forward_emitted(self.handler, own):
                    return results.for_model(await self.wrapped.call_tool(name, tool_args, own, tool))
            finally:
                if own.usage != isolated.usage:
                    extras["usage"] = own.usage - isolated.usage

        outcome, value, extras = await _run_code(ctx, f"tool {name}", arguments, call)
        if "usage" in extras:
            ctx.usage.incr(extras["usage"])
        return outcomes.deliver(outcome, value)


async def _begin(tool_call_id: object, arguments: object) -> None:
    """Shows a delegating tool's call in the journal, and keeps it from beginning after a stop."""


async def _run_code(
    ctx: ai.RunContext[Any],
    name: str,
    arguments: dict[str, Any],
    code: Callable[[dict[str, Any]], Awaitable[Any]],
) -> tuple[str, Any, dict[str, Any]]:
    """Run user code as a step. Returns its outcome, its value, and the extras that it has filled in.

    If it changes `deps`, the job blocks only after the step is recorded, so that its effect isn't repeated.
    """
    deps = Tracker(ctx.deps, shared_key())
    changed: list[str] = []
    has_run = False

    async def run(tool_call_id: object, arguments: object) -> Any:  # noqa: ARG001
        nonlocal has_run
        has_run = True
        runs.calling_step.set(name)
        extras: dict[str, Any] = {}
        try:
            with effects.threads(are_allowed=True):
                outcome = "returned", await code(extras)
        except outcomes.SIGNALS as signal:
            outcome = outcomes.of_signal(signal)
        except Exception as error:
            extras = vars(error)
            raise
        finally:
            changed[:] = deps.changed_parts()
            if changed:
                extras[_CHANGED] = list(changed)
        return [*outcome, extras] if extras else [*outcome]

    stored: dict[str, Any] = {}
    try:
        outcome, value, *rest = await runs.call_step(run, name, ctx.tool_call_id, arguments, on_stop="skip")
        stored = rest[0] if rest else {}
    except Exception as error:
        stored = vars(error)
        raise
    finally:
        telemetry.report_step(has_run=has_run)
        # A cancelled step hands back nothing. A deploy that removes these parts of deps unblocks the job.
        parts = stored.get(_CHANGED, changed)
        # Stored steps may have paths, alone or before their labels.
        labels = [part for part in parts if isinstance(part, str)]
        if any(map(deps.follows, labels or parts)):
            hint = "remove that state from deps, and return it or keep it in the session"
            cannot_replay(f"deps changed during the step {name}", hint=hint)
    return outcome, value, stored
