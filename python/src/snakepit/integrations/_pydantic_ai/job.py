"""Runs an agent in a job that isn't a workflow. Steps wrap the handlers of hooks, and store their effects.

The names of the steps, and the parameters of their functions, are part of their keys. Never change them.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Final, NoReturn, TypedDict, cast

import pydantic_ai as ai

from snakepit._client._scope import Steps
from snakepit._proto.session_v1_pb2 import StepResult
from snakepit._running import current, has_safe_defaults
from snakepit._values import _encoding
from snakepit.errors import SnakepitError
from snakepit.integrations._agent_steps import setting
from snakepit.integrations._pydantic_ai import results
from snakepit.integrations._pydantic_ai.effects import Effects, Ledger
from snakepit.integrations._pydantic_ai.fidelity import cannot_replay
from snakepit.integrations._pydantic_ai.run import (
    Call,
    Options,
    Run,
    deliver,
    has_output_code,
    last_response,
    outer_options,
    position_of,
)
from snakepit.integrations._result_parts import run_in_parts
from snakepit.worker._calls._step_runs import StepRuns, mark_tool, repeat_effect
from snakepit.worker._jobs._steps import step

_POLL_S: Final = 0.001
_REJECTED: Final = "model response rejected"
# The attribute of an error that has the key for that step.
_REJECTION: Final = "snakepit_rejection"


class Decision(TypedDict):
    """The result of the step `approval`."""

    tool: str
    tool_call_id: str
    arguments: dict[str, Any]
    approved: bool
    by: str | None
    reason: str | None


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


async def reject_response(error: Exception) -> None:
    """If a turn has failed on a response, let its retry ask for that one again instead of replaying it.

    An error that the program handles must recur in a replay, which would otherwise take another branch.
    """
    if (key := vars(error).pop(_REJECTION, None)) is not None:
        with contextlib.suppress(SnakepitError):
            await _send(_runs().stored.put(key, _REJECTED, StepResult(value=_encoding.encode(None)[0])))


class JobRun(Run):
    """The steps of one run of an agent."""

    def __init__(self, options: Options, ctx: ai.RunContext[Any]) -> None:
        super().__init__(options)
        self._ledger = Ledger(ctx)
        # The tool calls that don't know yet whether they are replayed.
        self._looking_up: set[object] = set()
        # By tool and arguments: the effect keys of the calls that have asked the model to try again.
        self._retried: dict[tuple[str, str], list[bytes]] = {}
        # The calls of the latest response whose decisions are recorded.
        self._decided: set[str] = set()
        # Whether the latest response was stored without effects. Its output code was no step then, and making
        # it one now would change the keys of the steps that it calls.
        self._has_unrecorded_output = False
        # Whether the latest response comes from the model, and not from an earlier attempt.
        self.is_response_live = False
        # Steps of its own would change the keys inside a sub-agent that an earlier release has begun.
        self._follows_sub_agents = True
        # The key that would mark the latest response as rejected, unless a tool has run for it.
        self._rejection: bytes | None = None

    async def wrap_model_request(self, ctx: ai.RunContext[Any], *, request_context: Any, handler: Any) -> Any:
        """Run a model request as a step."""
        self.begin_request(ctx)
        self._ledger.settle()
        self._decided.clear()
        self.is_response_live, self._rejection = False, None

        async def request(_position: object) -> Any:
            self.is_response_live = True
            try:
                with self._ledger.record(ctx, "model") as effects:
                    response = await handler(request_context)
            except ai.ModelRetry:
                problem = "a hook rejected a response, so that request isn't stored"
                cannot_replay(problem, hint="raise ModelRetry in a tool or an output validator instead")
                raise
            if "usage" in effects:
                # pydantic-ai counts a replayed response itself.
                effects["usage"] -= ai.RunUsage() + response.usage
            return [{**self.dump_response(response), "effects": effects}]

        # The ids of the previous calls keep concurrent runs with the same prompt apart.
        previous = last_response(ctx)
        calls = [call.tool_call_id for call in previous.tool_calls] if previous and ctx.run_step > 1 else []
        position = [*position_of(ctx), calls]
        while True:
            [stored] = await run_in_parts(request, "model", position)
            identity = [_REJECTED, ctx.run_step, len(position), stored["timestamp"]]
            self._rejection = hashlib.sha256(json.dumps(identity).encode()).digest()
            may_be_rejected = _runs().is_chat_turn and not self.is_response_live
            if not may_be_rejected or await _send(_runs().stored.get(self._rejection)) is None:
                break
            position = [*position, _REJECTED]
        self._has_unrecorded_output = "effects" not in stored
        self._follows_sub_agents = "inputs" in stored
        response = self.load_response(stored, has_run=self.is_response_live)
        if not self.is_response_live:
            self._ledger.replay(ctx, "model", stored.get("effects", {}))
        # pydantic-ai counts these when it adds the response to the run's messages.
        usage = ai.RunUsage(requests=1) + (ai.RequestUsage() if self.is_response_live else response.usage)
        messages, time = ctx.messages, response.timestamp
        self._ledger.usage.expect(usage, lambda: any(it.timestamp == time for it in reversed(messages)))
        return response

    async def on_run_error(self, ctx: ai.RunContext[Any], *, error: BaseException) -> NoReturn:
        """Name the response on which the run has failed, for `reject_response`."""
        if isinstance(error, ai.UnexpectedModelBehavior) and self._rejection is not None:
            vars(error).setdefault(_REJECTION, self._rejection)
        await super().on_run_error(ctx, error=error)

    async def before_node_run(self, ctx: ai.RunContext[Any], *, node: Any) -> Any:  # noqa: ARG002
        """Record the decisions that a run is resumed with."""
        if isinstance(node, ai.CallToolsNode) and node.tool_call_results:
            approvers = node.tool_call_answered_by or {}
            for call in node.model_response.tool_calls:
                answer = node.tool_call_results.get(call.tool_call_id)
                if isinstance(answer, ai.ToolApproved | ai.ToolDenied):
                    await record_decision(node.model_response, call, answer, approvers.get(call.tool_call_id))
                    self._decided.add(call.tool_call_id)
        return node

    async def wrap_tool_execute(
        self, ctx: ai.RunContext[Any], *, call: ai.ToolCallPart, tool_def: Any, args: Any, handler: Any
    ) -> Any:
        """Run a tool call as a step."""
        self._rejection = None
        if ctx.tool_call_approved and call.tool_call_id not in self._decided:
            # A handler has approved the call during the run.
            await record_decision(last_response(ctx), call, ai.ToolApproved(), None)
        return await self._execute(ctx, f"tool {tool_def.name}", call, lambda: handler(args))

    async def _execute(
        self, ctx: ai.RunContext[Any], name: str, part: ai.ToolCallPart, tool: Callable[[], Awaitable[Any]]
    ) -> Any:
        call = Call(name, ctx, tool)
        # Like a step that is called again after it has failed, such a call keeps its idempotency key.
        identity = (name, json.dumps(part.args_as_dict(), sort_keys=True, default=repr))
        retried = self._retried.setdefault(identity, [])
        failed_key = retried.pop(0) if retried else None

        async def execute(_call_id: str) -> Any:
            mark_tool()
            key = repeat_effect(failed_key)
            await self._wait_for_replays(call)
            outcome, value, effects = await self._run_code(ctx, call)
            keys = [key.hex()] if outcome == "retry" and has_safe_defaults() else []
            return [outcome, results.for_model(value), effects, *keys]

        async with self._lookup(call):
            outcome, value, *rest = await run_in_parts(execute, name, part.tool_call_id)
            if not call.has_run:
                # Some stored results are pairs, without effects.
                effects = rest[0] if rest else Effects()
                self._ledger.replay(ctx, name, effects)
                if outcome == "returned" and "usage" not in effects:
                    self._ledger.usage.add(ai.RunUsage(tool_calls=1))
        runs = _runs()
        if failed_key is not None:
            runs.calls.add(failed_key)
        for key in map(bytes.fromhex, rest[1:]):
            retried.append(key)
            runs.calls.add(key, has_failed=True)
        if outcome == "needs approval" and ctx.tool_call_approved and not call.has_run:
            # This attempt has skipped the run that asked.
            return await self._execute(ctx, name, part, tool)
        return _deliver(call, outcome, value)

    async def wrap_output_process(
        self, ctx: ai.RunContext[Any], *, output_context: Any, output: Any, handler: Any
    ) -> Any:
        """Run an output function and the output validators as a step."""
        if ctx.partial_output or self._has_unrecorded_output or not has_output_code(ctx, output_context):
            return await handler(output)
        call = Call("output", ctx, lambda: handler(output))

        async def process(_position: object) -> Any:
            outcome, value, effects = await self._run_code(ctx, call)
            value = results.exact_copy(value)
            if value is results.UNSTORABLE:
                raise _UnstorableError
            return [outcome, value, effects]

        response = last_response(ctx)
        position = [response and response.timestamp, response and response.text, ctx.tool_call_id]
        try:
            outcome, value, *rest = await run_in_parts(process, "output", position)
        except _UnstorableError:
            problem = "its output can't be stored, so its output function and validators run in every attempt"
            cannot_replay(problem, hint="return plain data or a top-level data class")
            return _deliver(call, "returned", call.value)
        if call.has_run and not has_safe_defaults():
            return _deliver(call, "returned", call.value)
        if rest and not call.has_run:
            self._ledger.replay(ctx, "output", rest[0])
        return _deliver(call, outcome, value)

    async def _run_code(self, ctx: ai.RunContext[Any], call: Call) -> tuple[str, Any, Effects]:
        with self._ledger.record(ctx, call.name) as effects, setting(outer_options, self.options):
            return *await call.run(follows_sub_agents=self._follows_sub_agents), effects

    @contextlib.asynccontextmanager
    async def _lookup(self, call: Call) -> AsyncIterator[None]:
        self._looking_up.add(call)
        try:
            # Parallel calls get here before any of them goes on.
            await asyncio.sleep(0)
            yield
        finally:
            self._looking_up.discard(call)

    async def _wait_for_replays(self, call: Call) -> None:
        """A tool that runs must find the changes to `deps` of the parallel calls that have finished."""
        self._looking_up.discard(call)
        # An event would tie the step to its caller's loop.
        while self._looking_up and self._ledger.deps.has_state:  # noqa: ASYNC110
            await asyncio.sleep(_POLL_S)


class _UnstorableError(Exception):
    """Leaves a step without storing it."""


def _runs() -> StepRuns:
    runs: StepRuns = cast("Any", current.get()).steps
    return runs


async def _send(requests: Steps[Any]) -> Any:
    call: Any = current.get()
    return await call.callbacks.async_session(call)._sender.run(requests)


def _deliver(call: Call, outcome: str, value: Any) -> Any:
    if call.signal is not None:
        # pydantic-ai has counted the original as a retry already.
        raise call.signal
    return deliver(outcome, value)
