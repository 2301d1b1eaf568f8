"""Runs an agent in a workflow. The names and arguments of these steps are their keys, so never change them.

Steps run on another event loop, and may hand back only what they record. So they wrap the model and the
toolset, rather than the handlers of hooks, which change the run. All hooks run in the workflow's function.
"""

from __future__ import annotations

import copy
import dataclasses
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any, Final

import pydantic_ai as ai
from pydantic_ai.capabilities import AbstractCapability, CapabilityOrdering
from pydantic_ai.models import Model
from pydantic_ai.models.wrapper import WrapperModel

from snakepit._tools._durable import current_job, mark_final
from snakepit.integrations._pydantic_ai import effects, messages, outcomes, results, telemetry
from snakepit.integrations._pydantic_ai.deps import Tracker
from snakepit.integrations._pydantic_ai.fidelity import cannot_replay
from snakepit.worker._jobs._steps import step

_CHANGED: Final = "changed_deps"
# Whether the current run has `WorkflowSteps`.
is_recorded: Final = ContextVar("snakepit_agent_is_recorded", default=False)


class WorkflowSteps(AbstractCapability[Any]):
    """What `SnakepitSteps` adds to one run in a workflow."""

    _position: list[Any]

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
        """Identify the request. Its messages can't, because they have fresh timestamps in each attempt."""
        if request_context.streaming:
            hint = "use agent.run without event handlers, or stream from a child job"
            cannot_replay("a workflow can't record a stream", hint=hint)
        self._position = [ctx.agent and ctx.agent.name, ctx.prompt, ctx.run_step]
        return await handler(request_context)

    def get_wrapper_model(self, model: Model) -> Model:
        """Make each request a step."""
        return _Model(model, self._position)

    def get_wrapper_toolset(self, toolset: ai.AbstractToolset[Any]) -> ai.AbstractToolset[Any]:
        """Make each tool call a step."""
        return _Toolset(toolset)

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


class _Model(WrapperModel):
    def __init__(self, wrapped: Model, position: list[Any]) -> None:
        super().__init__(wrapped)
        self._position = position

    async def request(self, *positional: Any, **named: Any) -> Any:
        return await self._send("model", lambda: self.wrapped.request(*positional, **named))

    async def count_tokens(self, *positional: Any, **named: Any) -> Any:
        return await self._send("count tokens", lambda: self.wrapped.count_tokens(*positional, **named))

    async def _send(self, name: str, send: Callable[[], Awaitable[Any]]) -> Any:
        has_run = False

        async def request(agent: object, prompt: object, number: object) -> Any:  # noqa: ARG001
            nonlocal has_run
            has_run = True
            try:
                with effects.threads(are_allowed=True):
                    reply = await send()
            except Exception as error:
                outcomes.plan_retry(error)
                raise
            return messages.dump([reply]) if name == "model" else reply

        try:
            stored = await step(request, name=name, each_call=True)(*self._position)
        finally:
            telemetry.report_step(has_run=has_run)
        if name != "model":
            return stored
        [response] = messages.load(stored)
        if not has_run and isinstance(response, ai.ModelResponse):
            telemetry.discount(response)
        return response


class _Toolset(ai.WrapperToolset[Any]):
    async def call_tool(
        self, name: str, tool_args: dict[str, Any], ctx: ai.RunContext[Any], tool: Any
    ) -> Any:
        isolated = effects.isolated(ctx)

        async def call(extras: dict[str, Any]) -> Any:
            own = dataclasses.replace(
                isolated, usage=copy.deepcopy(isolated.usage), messages=copy.deepcopy(isolated.messages)
            )
            try:
                return results.for_model(await self.wrapped.call_tool(name, tool_args, own, tool))
            finally:
                if own.usage != isolated.usage:
                    extras["usage"] = own.usage - isolated.usage

        # Validated arguments can have fresh defaults, such as ids.
        outcome, value, extras = await _run_code(ctx, f"tool {name}", effects.sent_arguments(ctx), call)
        if "usage" in extras:
            ctx.usage.incr(extras["usage"])
        return outcomes.deliver(outcome, value)


async def _run_code(
    ctx: ai.RunContext[Any],
    name: str,
    arguments: dict[str, Any],
    code: Callable[[dict[str, Any]], Awaitable[Any]],
) -> tuple[str, Any, dict[str, Any]]:
    """Run user code as a step. Returns its outcome, its value, and the extras that it has filled in.

    If it changes `deps`, the job blocks only after the step is recorded, so that its effect isn't repeated.
    """
    deps = Tracker(ctx.deps, current_job().idempotency_key)
    changed: list[str] = []
    has_run = False

    async def run(tool_call_id: object, arguments: object) -> Any:  # noqa: ARG001
        nonlocal has_run
        has_run = True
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
                # Workers of 0.6.0 know only paths. The empty one makes them block too.
                extras[_CHANGED] = [[], *changed]
        return [*outcome, extras] if extras else [*outcome]

    stored: dict[str, Any] = {}
    try:
        outcome, value, *rest = await step(run, name=name, each_call=True)(ctx.tool_call_id, arguments)
        stored = rest[0] if rest else {}
    except Exception as error:
        stored = vars(error)
        raise
    finally:
        telemetry.report_step(has_run=has_run)
        # A cancelled step hands back nothing. A deploy that removes these parts of deps unblocks the job.
        parts = stored.get(_CHANGED, changed)
        labels = [part for part in parts if isinstance(part, str)]
        if any(map(deps.follows, labels or parts)):
            hint = "remove that state from deps, and return it or keep it in the session"
            cannot_replay(f"deps changed during the step {name}", hint=hint)
    return outcome, value, stored
