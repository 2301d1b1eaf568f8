"""The capability that runs an agent's model requests, tools and output code as steps.

The names of the steps, and the parameters of their functions, are part of their keys. Never change them.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import json
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NoReturn, TypedDict, cast

import pydantic_ai as ai
from pydantic_ai.agent import AbstractAgent
from pydantic_ai.capabilities import (
    AbstractCapability,
    CombinedCapability,
    ProcessEventStream,
    WrapModelRequestHandler,
    WrapToolExecuteHandler,
)
from pydantic_ai.models import ModelRequestContext

from snakepit._running import current, has_safe_defaults, workflow_body, workflow_step
from snakepit._tools._durable import current_job
from snakepit._tools._workflow import obstacles
from snakepit.integrations._pydantic_ai import messages, outcomes, results, telemetry
from snakepit.integrations._pydantic_ai.effects import (
    INCOMPATIBILITY_HINT,
    Effects,
    Ledger,
    has_output_validators,
    incompatibility,
    require_private_names,
)
from snakepit.integrations._pydantic_ai.events import EventSteps
from snakepit.integrations._pydantic_ai.fidelity import cannot_replay
from snakepit.integrations._pydantic_ai.runs import calling_step
from snakepit.integrations._pydantic_ai.workflow import LastResort, WorkflowSteps, is_recorded
from snakepit.worker._calls._step_runs import StepRuns, mark_tool, repeat_effect
from snakepit.worker._jobs._steps import step
from snakepit.worker._workflows._model import OWN_BRANCH

_POLL_S: Final = 0.001


class Decision(TypedDict):
    """The result of the step `approval`."""

    tool: str
    tool_call_id: str
    arguments: dict[str, Any]
    approved: bool
    by: str | None
    reason: str | None


@dataclass
class SnakepitSteps(AbstractCapability[Any]):
    """A capability that makes each model request and each tool call of an agent a `step` of the current job.

    Tokens stream live, and a later attempt replays the stored responses and results, along with changes to
    `deps`, usage, events and enqueued messages. Output functions, output validators and the answers to
    approvals are steps too. Give each sub-agent this capability as well.

    A tool runs at least once, and its `tool_call_id` is the same in every attempt, so use that as an
    idempotency key. The `idle_timeout_s` of an async job doesn't count the time in tools.

    A provider's 429 becomes `RetryLater`. Other 4xx errors, except 408 and 409, and an exhausted quota fail
    the job without retries. Outside a job, this capability does nothing.

    In a workflow, use `await agent.run(…)`, which `Job.stop` ends with `CancelledError`. Tools must not
    change `deps`. Give a tool that runs a sub-agent ``metadata={"snakepit_delegates": True}``, or all of that
    run is one step.

    `event_stream_handler` gets the events of models and tools, as in pydantic-ai, but not again in a replay.
    It runs inside steps, so in a workflow it can call `AsyncSession.emit`.
    """

    event_stream_handler: Callable[[ai.RunContext[Any], AsyncIterable[Any]], Awaitable[None]] | None = field(
        default=None, kw_only=True
    )

    async def for_run(self, ctx: ai.RunContext[Any]) -> AbstractCapability[Any]:
        """Give each run its own state."""
        handler = self.event_stream_handler
        if (body := workflow_body.get()) is not None:
            require_private_names()
            steps = WorkflowSteps(handler)
            parts = [telemetry.QuietReplays(), LastResort(steps), self, steps]
            # A job that began without the handler gets only the models' events, which add no steps.
            if handler is not None and body.changed(f"{OWN_BRANCH}event steps"):
                parts.append(EventSteps(handler, is_live=lambda: False))
            return CombinedCapability(parts)
        if not _is_durable_job():
            return self if handler is None else CombinedCapability([self, ProcessEventStream(handler)])
        own = copy.copy(self)
        run = vars(own)["_state"] = _Run(ctx)
        if handler is None:
            return own
        return CombinedCapability([own, EventSteps(handler, is_live=lambda: run.is_response_live)])

    def _run(self, ctx: ai.RunContext[Any]) -> _Run:
        # A subclass may have its own `for_run`.
        return vars(self).get("_state") or _Run(ctx)

    async def wrap_model_request(
        self,
        ctx: ai.RunContext[Any],
        *,
        request_context: ModelRequestContext,
        handler: WrapModelRequestHandler,
    ) -> ai.ModelResponse:
        """Run a model request as a step."""
        if workflow_body.get() is not None and not is_recorded.get():
            cannot_replay("a subclass of SnakepitSteps overrides for_run", hint="return super().for_run(ctx)")
        if not _is_durable_job():
            return await handler(request_context)
        return await self._run(ctx).request(ctx, lambda: handler(request_context))

    async def on_run_error(self, ctx: ai.RunContext[Any], *, error: BaseException) -> NoReturn:  # noqa: ARG002
        """Tell the job whether and when to try again. The errors of streams bypass `wrap_model_request`."""
        if current_job(None) is not None and workflow_body.get() is None:
            outcomes.plan_retry(error)
        raise error

    async def before_node_run(self, ctx: ai.RunContext[Any], *, node: Any) -> Any:
        """Record the decisions that a run is resumed with."""
        if isinstance(node, ai.CallToolsNode) and node.tool_call_results and _is_durable_job():
            approvers = getattr(node, "tool_call_answered_by", None) or {}
            for call in node.model_response.tool_calls:
                answer = node.tool_call_results.get(call.tool_call_id)
                if isinstance(answer, ai.ToolApproved | ai.ToolDenied):
                    await record_decision(node.model_response, call, answer, approvers.get(call.tool_call_id))
                    self._run(ctx).decided.add(call.tool_call_id)
        return node

    async def wrap_tool_execute(
        self,
        ctx: ai.RunContext[Any],
        *,
        call: ai.ToolCallPart,
        tool_def: ai.ToolDefinition,
        args: dict[str, Any],
        handler: WrapToolExecuteHandler,
    ) -> Any:
        """Run a tool call as a step."""
        if not _is_durable_job():
            return await handler(args)
        run = self._run(ctx)
        if ctx.tool_call_approved and call.tool_call_id not in run.decided:
            # A handler has approved the call during the run.
            await record_decision(_last_response(ctx), call, ai.ToolApproved(), None)
        return await run.execute(ctx, f"tool {tool_def.name}", call, lambda: handler(args))

    async def wrap_output_process(
        self, ctx: ai.RunContext[Any], *, output_context: Any, output: Any, handler: Any
    ) -> Any:
        """Run an output function and the output validators as a step."""
        has_code = output_context.has_function or has_output_validators(ctx)
        if (
            not _is_durable_job()
            or ctx.partial_output
            or not has_code
            or self._run(ctx).has_unrecorded_output
        ):
            return await handler(output)
        return await self._run(ctx).process_output(ctx, lambda: handler(output))


def has_steps(agent: AbstractAgent[Any, Any], extra: Sequence[Any] | None) -> bool:
    """Whether a run of the agent with these extra capabilities has `SnakepitSteps`."""
    present = list(extra or ())
    agent.root_capability.apply(present.append)
    return any(isinstance(capability, SnakepitSteps) for capability in present)


def check_private_names() -> None:
    """If pydantic-ai lacks what workflows need, fail the deploys of those that use `SnakepitSteps`."""
    if problem := incompatibility():
        obstacles.append(
            lambda value: f"{problem}; hint: {INCOMPATIBILITY_HINT}" if _adds_steps(value) else ""
        )


def _adds_steps(value: Any) -> bool:
    kind = type(value)
    if issubclass(kind, AbstractAgent):
        return has_steps(value, None)
    return issubclass(value if issubclass(kind, type) else kind, SnakepitSteps)


async def record_decision(
    response: ai.ModelResponse | None,
    call: ai.ToolCallPart,
    answer: ai.ToolApproved | ai.ToolDenied,
    by: str | None,
) -> Decision:
    """Store the answer to an approval, once. If somebody else retries the job, the first approver stands."""
    overridden = answer.override_args if isinstance(answer, ai.ToolApproved) else None
    decision = Decision(
        tool=call.tool_name,
        tool_call_id=call.tool_call_id,
        arguments=call.args_as_dict() if overridden is None else overridden,
        approved=isinstance(answer, ai.ToolApproved),
        by=by,
        reason=answer.message if isinstance(answer, ai.ToolDenied) else None,
    )

    async def approval(_subject: object) -> Any:
        return decision

    subject = [
        response and response.timestamp,
        call.tool_call_id,
        decision["arguments"],
        decision["approved"],
    ]
    stored: Decision = await step(approval, name="approval", each_call=False)(subject)
    return stored


class _Run:
    """The steps of one run of an agent."""

    def __init__(self, ctx: ai.RunContext[Any]) -> None:
        self._ledger = Ledger(ctx)
        # The tool calls that don't know yet whether they are replayed.
        self._looking_up: set[object] = set()
        # By tool and arguments: the effect keys of the calls that have asked the model to try again.
        self._retried: dict[tuple[str, str], list[bytes]] = {}
        # The calls of the latest response whose decisions are recorded.
        self.decided: set[str] = set()
        # Whether the latest response was stored without effects. Its output code was no step then, and making
        # it one now would change the keys of the steps that it calls.
        self.has_unrecorded_output = False
        # Whether the latest response comes from the model, and not from an earlier attempt.
        self.is_response_live = False

    async def request(
        self, ctx: ai.RunContext[Any], send: Callable[[], Awaitable[ai.ModelResponse]]
    ) -> ai.ModelResponse:
        self._ledger.settle()
        self.decided.clear()
        self.is_response_live = False

        async def request(_position: object) -> Any:
            self.is_response_live = True
            try:
                with self._ledger.record(ctx, "model") as effects:
                    response = await send()
            except ai.ModelRetry:
                problem = "a hook rejected a response, so that request isn't stored"
                cannot_replay(problem, hint="raise ModelRetry in a tool or an output validator instead")
                raise
            if "usage" in effects:
                # pydantic-ai counts a replayed response itself.
                effects["usage"] -= ai.RunUsage() + response.usage
            return await results.fit([{**messages.dump([response])[0], "effects": effects}], "model")

        # The messages are no key: if one differed, the model would answer again, with new tool call ids.
        # The ids of the previous calls keep concurrent runs with the same prompt apart.
        previous = _last_response(ctx)
        calls = [call.tool_call_id for call in previous.tool_calls] if previous and ctx.run_step > 1 else []
        position = [ctx.agent and ctx.agent.name, ctx.prompt, ctx.run_step, calls]
        [stored] = await results.resolve(await step(request, name="model", each_call=True)(position))
        self.has_unrecorded_output = "effects" not in stored
        if not self.is_response_live:
            self._ledger.replay(ctx, "model", stored.get("effects", {}))
        [response] = messages.load([stored])
        assert isinstance(response, ai.ModelResponse)  # noqa: S101
        if not self.is_response_live:
            telemetry.discount(response)
        return response

    async def execute(
        self, ctx: ai.RunContext[Any], name: str, part: ai.ToolCallPart, tool: Callable[[], Awaitable[Any]]
    ) -> Any:
        call = _Call(tool, name)
        # Like a step that is called again after it has failed, such a call keeps its idempotency key.
        identity = (name, json.dumps(part.args_as_dict(), sort_keys=True, default=repr))
        retried = self._retried.setdefault(identity, [])
        failed_key = retried.pop(0) if retried else None

        async def execute(_call_id: str) -> Any:
            mark_tool()
            key = repeat_effect(failed_key)
            await self._wait_for_replays(call)
            with self._ledger.record(ctx, name) as effects:
                outcome, value = await call.run()
            keys = [key.hex()] if outcome == "retry" and has_safe_defaults() else []
            return await results.fit([outcome, results.for_model(value), effects, *keys], name)

        async with self._lookup(call):
            stored = await step(execute, name=name, each_call=True)(part.tool_call_id)
            outcome, value, *rest = await results.resolve(stored)
            if not call.has_run:
                # Some stored results are pairs, without effects.
                effects = rest[0] if rest else Effects()
                self._ledger.replay(ctx, name, effects)
                if outcome == "returned" and "usage" not in effects:
                    self._ledger.add_usage(ctx, ai.RunUsage(tool_calls=1))
        runs: StepRuns = cast("Any", current.get()).steps
        if failed_key is not None:
            runs.calls.add(failed_key)
        for key in map(bytes.fromhex, rest[1:]):
            retried.append(key)
            runs.calls.add(key, has_failed=True)
        if outcome == "needs approval" and ctx.tool_call_approved and not call.has_run:
            # This attempt has skipped the run that asked.
            return await self.execute(ctx, name, part, tool)
        return call.deliver(outcome, value)

    async def process_output(self, ctx: ai.RunContext[Any], process: Callable[[], Awaitable[Any]]) -> Any:
        call = _Call(process, "output")

        async def output(_position: object) -> Any:
            with self._ledger.record(ctx, "output") as effects:
                outcome, value = await call.run()
            value = results.exact_copy(value)
            if value is results.UNSTORABLE:
                raise _UnstorableError
            return await results.fit([outcome, value, effects], "output")

        response = _last_response(ctx)
        position = [response and response.timestamp, response and response.text, ctx.tool_call_id]
        try:
            stored = await step(output, name="output", each_call=True)(position)
        except _UnstorableError:
            problem = "its output can't be stored, so its output function and validators run in every attempt"
            cannot_replay(problem, hint="return plain data or a top-level data class")
            return call.deliver("returned", call.value)
        if call.has_run and not has_safe_defaults():
            return call.deliver("returned", call.value)
        outcome, value, *rest = await results.resolve(stored)
        if rest and not call.has_run:
            self._ledger.replay(ctx, "output", rest[0])
        return call.deliver(outcome, value)

    @contextlib.asynccontextmanager
    async def _lookup(self, call: _Call) -> AsyncIterator[None]:
        self._looking_up.add(call)
        try:
            # Parallel calls get here before any of them goes on.
            await asyncio.sleep(0)
            yield
        finally:
            self._looking_up.discard(call)

    async def _wait_for_replays(self, call: _Call) -> None:
        """A tool that runs must find the changes to `deps` of the parallel calls that have finished."""
        self._looking_up.discard(call)
        # An event would tie the step to its caller's loop.
        while self._looking_up and self._ledger.deps.has_state:  # noqa: ASYNC110
            await asyncio.sleep(_POLL_S)


class _Call:
    """A call of user code. Its outcome is stored as a name and a value."""

    def __init__(self, function: Callable[[], Awaitable[Any]], name: str) -> None:
        self._function = function
        self._name = name
        self._signal: Exception | None = None
        self.has_run = False
        self.value: Any = None

    async def run(self) -> tuple[str, Any]:
        self.has_run = True
        token = calling_step.set(self._name)
        try:
            self.value = await self._function()
        except outcomes.SIGNALS as signal:
            self._signal = signal
            return outcomes.of_signal(signal)
        finally:
            calling_step.reset(token)
        return "returned", self.value

    def deliver(self, outcome: str, value: Any) -> Any:
        if self._signal is not None:
            # pydantic-ai has counted the original as a retry already.
            raise self._signal
        return outcomes.deliver(outcome, value)


class _UnstorableError(Exception):
    """Leaves a step without storing it."""


def _last_response(ctx: ai.RunContext[Any]) -> ai.ModelResponse | None:
    return next((it for it in reversed(ctx.messages) if isinstance(it, ai.ModelResponse)), None)


def _is_durable_job() -> bool:
    """A workflow has `WorkflowSteps` instead, and nothing is recorded inside its steps."""
    return current_job(None) is not None and workflow_body.get() is None and workflow_step.get() is None
