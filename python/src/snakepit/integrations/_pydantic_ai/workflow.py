"""Runs an agent in a workflow. The names and arguments of these steps are their keys, so never change them.

Steps run on another event loop, and may hand back only what they record. So they wrap the model and the
toolset, rather than the handlers of hooks, which change the run. All hooks run in the workflow's function.
"""

from __future__ import annotations

import asyncio
import copy
import dataclasses
import functools
from typing import Any, Final, NoReturn

import pydantic_ai as ai
from pydantic_ai import durable_exec
from pydantic_ai.capabilities import AbstractCapability, CapabilityOrdering, Instrumentation
from pydantic_ai.models import Model

from snakepit._tools._durable import mark_final, shared_key
from snakepit._values._copying import Copier
from snakepit.integrations._agent_steps import setting
from snakepit.integrations._pydantic_ai import events, internals, mcp, results, runs
from snakepit.integrations._pydantic_ai.deps import Tracker
from snakepit.integrations._pydantic_ai.fidelity import cannot_replay
from snakepit.integrations._pydantic_ai.requests import RecordedModel, Request
from snakepit.integrations._pydantic_ai.run import (
    Call,
    Options,
    Run,
    deliver,
    has_output_code,
    outer_options,
    running_call,
)
from snakepit.integrations._result_parts import run_in_parts

# The key in a tool's metadata that makes it run in the workflow's function.
_DELEGATES: Final = "snakepit_delegates"
# Keys in a step's extras, or attributes of its exception.
_CHANGED: Final = "changed_deps"
_HAS_SUB_AGENT: Final = "snakepit_has_sub_agent"


class WorkflowRun(Run):
    """The steps of one run in a workflow's function."""

    request: Request

    def __init__(self, options: Options) -> None:
        super().__init__(options)
        self.tool_changes = 0
        # For each step of a tool or of output code that is running: a future for its end.
        self._running: list[asyncio.Future[None]] = []
        # The copy of the messages that the tools of one response share, and the number of that response.
        self._copied: tuple[int, list[ai.ModelMessage]] = -1, []

    def get_ordering(self) -> CapabilityOrdering:
        """Keep the wrappers of other capabilities outside the steps."""
        return CapabilityOrdering(position="innermost")

    async def wrap_run(self, ctx: ai.RunContext[Any], *, handler: Any) -> Any:
        """Call sync hooks and instructions without a thread."""
        if ctx.deadline is not None:
            cannot_replay("its deadline depends on the system clock", hint="use asyncio.timeout")
        with internals.threads(are_allowed=False), setting(outer_options, self.options):
            return await handler()

    async def wrap_model_request(self, ctx: ai.RunContext[Any], *, request_context: Any, handler: Any) -> Any:
        """Let the agent handle a model's errors. If it gives up on a transient one, wait for a model."""
        if request_context.streaming and self.options.event_stream_handler is None:
            hint = "use agent.run, and pass your handler to SnakepitSteps(event_stream_handler=…)"
            cannot_replay("only a step can read a model's stream", hint=hint)
        root: Any = ctx.root_capability
        present: list[Any] = []
        root.apply(present.append)
        has_hooks = any(internals.has_model_error_hook(it) for it in present if type(it) is not Outermost)
        self.begin_request(ctx)
        request = self.request = Request(ctx, self, has_error_hooks=has_hooks)
        attempt = handler(request_context)
        while True:
            try:
                return await attempt
            except ai.FallbackExceptionGroup:
                # The last model's response was rejected, which `Outermost` doesn't see.
                if not request.may_recover:
                    raise
            response = await request.wait_for_any()
            attempt = root.after_model_request(ctx, request_context=request_context, response=response)

    def get_wrapper_model(self, model: Model) -> Model:
        """Make each request a step."""
        return RecordedModel(super().get_wrapper_model(model), self.request)

    def get_wrapper_toolset(self, toolset: ai.AbstractToolset[Any]) -> ai.AbstractToolset[Any]:
        """Make each tool call a step."""
        return _Toolset(mcp.adapt(toolset, for_run=True), self)

    async def wrap_output_process(
        self, ctx: ai.RunContext[Any], *, output_context: Any, output: Any, handler: Any
    ) -> Any:
        """Run an output function and the output validators as a step. They get the run's own context."""
        if not has_output_code(ctx, output_context):
            return await handler(output)
        usage = copy.deepcopy(ctx.usage)

        async def process() -> Any:
            state = _state_of(ctx)
            try:
                return await handler(output)
            finally:
                if ctx.usage.requests != usage.requests:
                    call.extras["usage"] = copy.deepcopy(ctx.usage)
                if _state_of(ctx) != state:
                    problem = "in a workflow, output code can't change messages or the state of capabilities"
                    raise mark_final(ai.UserError(problem))

        call = Call("output", ctx, process)
        if (stored := await self.run_code(ctx, call, {})) is None:
            await self.refuse_sub_agent(call, "return its input as the output, and run it from the workflow")
        outcome, value, extras = stored
        if "usage" in extras:
            vars(ctx.usage).update(vars(extras["usage"]))
        return deliver(outcome, value)

    async def run_code(
        self, ctx: ai.RunContext[Any], call: Call, arguments: dict[str, Any]
    ) -> tuple[str, Any, dict[str, Any]] | None:
        """Run user code as a step. Returns its outcome, value and extras, or None if `StepRun` has ended it.

        If it changes `deps`, the job blocks only after the step is recorded, so its effect isn't repeated.
        """
        deps = Tracker(ctx.deps, shared_key())
        changed: list[str] = []

        async def run(tool_call_id: object, arguments: object) -> Any:  # noqa: ARG001
            extras = call.extras = {}
            try:
                outcome = await call.run(follows_sub_agents=runs.follows_sub_agents())
            except Exception as error:
                extras = vars(error)
                raise
            finally:
                changed[:] = deps.changed_parts()
                if changed:
                    extras[_CHANGED] = list(changed)
            return [*outcome, extras] if extras else [*outcome]

        stored: dict[str, Any] = {}
        self._running.append(ended := asyncio.get_running_loop().create_future())
        try:
            step = functools.partial(runs.call_step, on_stop="skip")
            outcome, value, *rest = await run_in_parts(run, call.name, ctx.tool_call_id, arguments, run=step)
            stored = rest[0] if rest else {}
        except Exception as error:
            stored = vars(error)
            if _HAS_SUB_AGENT in stored:
                return None
            raise
        finally:
            self._running.remove(ended)
            ended.set_result(None)
            # A cancelled step hands back nothing. A deploy that removes these parts of deps unblocks the job.
            paths = stored.get(_CHANGED, changed)
            # Stored steps may have paths, alone or before their labels.
            labels = [part for part in paths if isinstance(part, str)]
            if any(map(deps.follows, labels or paths)):
                hint = "remove that state from deps, and return it or keep it in the session"
                cannot_replay(f"deps changed during the step {call.name}", hint=hint)
        return outcome, value, stored

    def copy_messages(self, ctx: ai.RunContext[Any]) -> list[ai.ModelMessage]:
        """The messages for a tool's step. A replay would skip its changes to the originals."""
        if self._copied[0] != ctx.run_step:
            self._copied = ctx.run_step, Copier().copy(ctx.messages)
        return list(self._copied[1])

    async def refuse_sub_agent(self, call: Call, hint: str) -> NoReturn:
        """Block the job, but first let the parallel tools finish, which would otherwise run again."""
        while self._running:
            await asyncio.wait(self._running)
        problem = f"the step {call.name} runs a sub-agent that has tools, which a retry would repeat"
        runs.body().refuse(problem, hint)


class StepRun(Run):
    """A run inside a workflow's step. Steps can't be nested, so nothing is recorded here."""

    async def prepare_tools(self, ctx: ai.RunContext[Any], tool_defs: list[Any]) -> list[Any]:  # noqa: ARG002
        """End the step of an agent's tool before its sub-agent, if that has tools, makes a request."""
        if tool_defs and (call := running_call.get()) is not None and call.follows_sub_agents:
            call.refusal = mark_final(ai.UserError("a sub-agent that has tools can't run inside this step"))
            vars(call.refusal)[_HAS_SUB_AGENT] = True
            raise call.refusal
        return tool_defs


class Outermost(AbstractCapability[Any]):
    """The hooks of a `WorkflowRun` that must enclose those of the agent."""

    def __init__(self, run: WorkflowRun) -> None:
        self._run = run

    def get_ordering(self) -> CapabilityOrdering:
        """Get a model's error last, and include the span of the whole run."""
        return CapabilityOrdering(position="outermost", wraps=[Instrumentation])

    async def wrap_run(self, ctx: ai.RunContext[Any], *, handler: Any) -> Any:  # noqa: ARG002
        """Let pydantic-ai collect the reports of `call_step`, so that replays have no spans and metrics."""
        with durable_exec.replay_scope():
            return await handler()

    async def on_model_request_error(
        self,
        ctx: ai.RunContext[Any],  # noqa: ARG002
        *,
        request_context: Any,  # noqa: ARG002
        error: Exception,
    ) -> NoReturn:
        """Make another attempt, which waits for a model, unless a hook has decided how the run goes on."""
        request = self._run.request
        if not request.may_recover or isinstance(error, ai.ModelRetry | ai.UsageLimitExceeded):
            raise error
        request.stop_deferring()
        raise ai.RetryModelRequest


@dataclasses.dataclass
class _Toolset(ai.WrapperToolset[Any]):
    run: WorkflowRun

    async def get_tools(self, ctx: ai.RunContext[Any]) -> dict[str, Any]:
        with setting(mcp.tool_changes, self.run.tool_changes):
            return await super().get_tools(ctx)

    async def call_tool(
        self, name: str, tool_args: dict[str, Any], ctx: ai.RunContext[Any], tool: Any
    ) -> Any:
        # Validated arguments can have fresh defaults, such as ids.
        arguments = internals.sent_arguments(ctx)
        is_marked = (tool.tool_def.metadata or {}).get(_DELEGATES)
        if not is_marked or runs.has_begun(_begin, f"tool {name}", ctx.tool_call_id, arguments):
            call = self._call(name, tool_args, ctx, tool)
            if (stored := await self.run.run_code(ctx, call, arguments)) is not None:
                outcome, value, extras = stored
                if "usage" in extras:
                    ctx.usage.incr(extras["usage"])
                self.run.tool_changes += mcp.TOOLS_CHANGED in extras
                return deliver(outcome, value)
            if not is_marked:
                hint = (
                    f'move its other I/O into steps, and mark the tool with metadata={{"{_DELEGATES}": True}}'
                )
                await self.run.refuse_sub_agent(call, hint)
        await runs.call_step(_begin, f"delegate {name}", ctx.tool_call_id, arguments, on_stop="skip")
        return await self.wrapped.call_tool(name, tool_args, ctx, tool)

    def _call(self, name: str, tool_args: dict[str, Any], ctx: ai.RunContext[Any], tool: Any) -> Call:
        isolated = internals.isolated(ctx)

        async def execute() -> Any:
            messages = self.run.copy_messages(isolated)
            own = dataclasses.replace(isolated, usage=copy.copy(isolated.usage), messages=messages)
            try:
                async with events.forward_emitted(self.run.options.event_stream_handler, own):
                    return results.for_model(await self.wrapped.call_tool(name, tool_args, own, tool))
            finally:
                if own.usage != isolated.usage:
                    call.extras["usage"] = own.usage - isolated.usage

        call = Call(f"tool {name}", ctx, execute)
        return call


async def _begin(tool_call_id: object, arguments: object) -> None:
    """Shows a delegating tool's call in the journal, and keeps it from beginning after a stop."""


def _state_of(ctx: ai.RunContext[Any]) -> object:
    return len(ctx.messages), len(ctx.pending_messages or ()), internals.capability_state(ctx)
