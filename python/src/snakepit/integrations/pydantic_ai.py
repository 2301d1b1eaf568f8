"""Durable pydantic-ai agents, and chat turns for the AI SDK's `useChat`. See docs/guides/agents.md."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass
from typing import Any, Final, NoReturn

from snakepit._client._aio_session import AsyncSession
from snakepit._client._transaction import AsyncTransaction
from snakepit._tools._durable import RetryLater, current_job, mark_final
from snakepit._tools._until_stopped import close_async, until_stopped
from snakepit._values import _snapshots
from snakepit._values._misfit import MisfitError
from snakepit.errors import Invalid
from snakepit.integrations._extras import needs_extra
from snakepit.integrations._ui_stream import answer_id, approvals_in, replaces_answer
from snakepit.worker._calls._step_runs import mark_tool
from snakepit.worker._jobs._steps import step

with needs_extra("pydantic-ai"):
    import pydantic_ai as ai
    from pydantic import ValidationError
    from pydantic_ai.agent import AbstractAgent
    from pydantic_ai.capabilities import AbstractCapability, WrapModelRequestHandler, WrapToolExecuteHandler
    from pydantic_ai.exceptions import ModelQuotaExceededError, ToolFailed, ToolFailedError, ToolRetryError
    from pydantic_ai.models import ModelRequestContext
    from pydantic_ai.ui.vercel_ai import VercelAIAdapter
    from pydantic_core import to_jsonable_python

    from snakepit.integrations import _pydantic_ai_checkpoints as _checkpoints
    from snakepit.integrations import _pydantic_ai_history as _history

__all__ = ["SnakepitSteps", "chat_turn", "ui_messages"]

_SDK_VERSION: Final = 7
_STOPPED: Final = "The user stopped this call, which may have taken effect."
# With these exceptions, a tool answers the model. So they are results, which a replay must repeat.
_TOOL_ERRORS: Final = {"retry": ai.ModelRetry, "failed": ToolFailed}


@dataclass
class SnakepitSteps(AbstractCapability[Any]):
    """A capability that makes each model request and each tool call of an agent a `step` of the current job.

    Tokens stream live, and a later attempt replays the stored responses and results. A tool runs at least
    once, and its `tool_call_id` is the same in every attempt, so use that as an idempotency key. The
    `idle_timeout_s` of an async job doesn't count the time in tools.

    A provider's 429 becomes `RetryLater`. Other 4xx errors, except 408 and 409, and an exhausted quota fail
    the job without retries. Outside a job, this capability does nothing.
    """

    async def wrap_model_request(
        self,
        ctx: ai.RunContext[Any],
        *,
        request_context: ModelRequestContext,
        handler: WrapModelRequestHandler,
    ) -> ai.ModelResponse:
        """Run a model request as a step."""
        if current_job(None) is None:
            return await handler(request_context)

        async def request(_position: object) -> Any:
            return _history.dump([await handler(request_context)])

        # The messages are no key: if one differed, the model would answer again, with new tool call ids.
        # The ids of the previous calls keep concurrent runs with the same prompt apart.
        previous = next((it for it in reversed(ctx.messages) if isinstance(it, ai.ModelResponse)), None)
        calls = [call.tool_call_id for call in previous.tool_calls] if previous and ctx.run_step > 1 else []
        position = [ctx.agent and ctx.agent.name, ctx.prompt, ctx.run_step, calls]
        [response] = _history.load(await step(request, name="model", each_call=True)(position))
        assert isinstance(response, ai.ModelResponse)  # noqa: S101
        return response

    async def on_run_error(self, ctx: ai.RunContext[Any], *, error: BaseException) -> NoReturn:  # noqa: ARG002
        """Tell the job whether and when to try again. The errors of streams bypass `wrap_model_request`."""
        if isinstance(error, ai.ModelHTTPError) and current_job(None) is not None:
            if error.status_code == 429 and not isinstance(error, ModelQuotaExceededError):
                raise RetryLater((error.headers or {}).get("retry-after")) from error
            vars(error)["retry"] = error.status_code in (408, 409) or error.status_code >= 500
        raise error

    async def wrap_tool_execute(
        self,
        ctx: ai.RunContext[Any],  # noqa: ARG002
        *,
        call: ai.ToolCallPart,
        tool_def: ai.ToolDefinition,
        args: dict[str, Any],
        handler: WrapToolExecuteHandler,
    ) -> Any:
        """Run a tool call as a step."""
        if current_job(None) is None:
            return await handler(args)

        raised: list[Exception] = []

        async def execute(_call_id: str) -> Any:
            mark_tool()
            try:
                return ["returned", _storable(await handler(args))]
            except (ai.ModelRetry, ToolFailed, ToolRetryError, ToolFailedError) as error:
                raised.append(error)
                is_retry = isinstance(error, ai.ModelRetry | ToolRetryError)
                return [
                    "retry" if is_retry else "failed",
                    str(error if hasattr(error, "message") else error.__cause__),
                ]

        outcome, value = await step(execute, name=f"tool {tool_def.name}", each_call=True)(call.tool_call_id)
        if outcome in _TOOL_ERRORS:
            # pydantic-ai has counted the original as a retry already.
            raise raised[0] if raised else _TOOL_ERRORS[outcome](value)
        return value


def _storable(result: Any) -> Any:
    """A tool's result, or the JSON that the model gets for it if its class can't be restored."""
    try:
        _snapshots.restore(_snapshots.take(result, set()))
    except MisfitError:
        return to_jsonable_python(result)
    return result


async def chat_turn(
    agent: AbstractAgent[Any, Any],
    session: AsyncTransaction,
    request: Mapping[str, Any],
    *,
    may_approve: bool = True,
    last: int = 200,
    **options: Any,
) -> AsyncIterator[dict[str, Any]]:
    """Run one turn of a chat, yield its AI SDK chunks, and add it to the session's variable `chat`.

    Call it in a serial tool, with the `request` that `chat_app` submits. Its last message is a question, or
    answers pending approvals. A question that is edited or regenerated replaces its turn and all later ones.
    A stop saves the answer so far, and a failure keeps the tool calls that have started. The agent gets
    `SnakepitSteps` if it lacks them.

    - `may_approve`: whether the caller may answer approvals, and replace turns in which an approved tool has
      run. If not, trying to raises PermissionError.
    - `last`: the agent sees the whole turns among this many stored messages, and at least one turn.
    - `options`: passed on to the agent's run, such as `deps` or `usage_limits`.
    """
    message = request["messages"][-1]
    is_question = message["role"] == "user"
    if not is_question:
        message = _only_approvals(message)
        if not may_approve:
            raise mark_final(PermissionError(f"{session.caller} may not answer approvals"))
    adapter = _adapter(agent, session.id, message)
    checkpoints = await _checkpoints.recover(session)
    if is_question and replaces_answer(request):
        stored = await _rewind(session, message["id"], last, may_approve=may_approve)
    else:
        stored = await _history.read_recent(session, last)
    history, denials, added = _history.load(stored), [], []
    if is_question:
        _checkpoints.check_retry(stored, message["id"])
        history += (denials := _history.close_calls(history, "denied", _history.SUPERSEDED))
        added = _question(adapter, message["id"])
    else:
        _check_approvals(message["parts"], history)

    def save(result: ai.AgentRunResult[Any] | ai.RunCancelled) -> None:
        new = result.new_messages()
        # If the first model request was replayed, the run counts the question as new.
        added.extend(new[1:] if is_question and new and isinstance(new[0], ai.ModelRequest) else new)
        # A stop can interrupt the write of the first checkpoint.
        if checkpoints or isinstance(result, ai.RunCancelled):
            session[_checkpoints.VARIABLE] = []
        if isinstance(result, ai.RunCancelled):
            if checkpoints and checkpoints[-1]["end"] > len(added):
                # An earlier attempt got further than this one.
                session[_checkpoints.VARIABLE] = checkpoints
                return
            added.extend(_history.close_calls([*history, *added], "interrupted", _STOPPED))
        elif isinstance(result.output, ai.DeferredToolRequests):
            _history.mark_approvals(added, result.output.approvals)
        session.extend(_history.VARIABLE, _history.dump([*denials, *added]))

    # Cancelling the adapter's stream instead would lose the partial answer.
    stop = options.pop("cancellation_token", None) or ai.CancellationToken()
    options |= {"cancellation_token": stop, "capabilities": _with_steps(agent, options.get("capabilities"))}
    options["capabilities"].append(_checkpoints.Checkpoints(session, added.copy(), checkpoints))
    events = _Events(adapter.run_stream_native(message_history=history, **options))
    chunks = adapter.transform_stream(events.read(), on_complete=save, on_cancel=save)
    watcher = asyncio.create_task(_cancel_on_stop(stop))
    try:
        async for chunk in chunks:
            if events.error is not None or chunk.type == "error":  # type: ignore[attr-defined]
                raise events.error or RuntimeError(chunk.error_text)  # type: ignore[attr-defined]
            # On a resumed stream, `start` would empty the message that an approval continues.
            if chunk.type != "done" and (is_question or chunk.type != "start"):  # type: ignore[attr-defined]
                data = json.loads(chunk.encode(_SDK_VERSION))
                if data["type"] == "tool-approval-request":
                    data["approvalId"] = _history.approval_id([*history, *added], data["toolCallId"])
                yield data
    finally:
        watcher.cancel()
        await close_async(chunks)


async def ui_messages(session: AsyncSession, *, last: int = 200) -> list[dict[str, Any]]:
    """The history that `chat_turn` has saved, as messages for `useChat`. Pass this function to `chat_app`.

    It has the whole turns among the `last` stored messages. As in a stream, each answer is one message.
    """
    turns: list[tuple[str, _history.Stored]] = []
    for stored in await _read_with_failed_turns(session, last):
        if (question_id := _history.question_id(stored)) is not None:
            turns.append((question_id, []))
            del stored["metadata"][_history.QUESTION_ID]
        if turns:
            turns[-1][1].append(stored)
    shown = []
    for question_id, turn in turns:
        messages = _history.load(turn)
        dumped = VercelAIAdapter.dump_messages(messages, sdk_version=_SDK_VERSION)
        question, *rest = (it.model_dump(mode="json", by_alias=True, exclude_none=True) for it in dumped)
        steps = ([{"type": "step-start"}, *it["parts"]] for it in rest if it["role"] == "assistant")
        parts: list[Any] = [part for one in steps for part in one]
        for part in parts:
            if part.get("state") == "approval-requested":
                part["approval"]["id"] = _history.approval_id(messages, part["toolCallId"])
        shown += [question, {"id": answer_id(question_id), "role": "assistant", "parts": parts}]
    return shown


async def _read_with_failed_turns(session: AsyncSession, last: int) -> _history.Stored:
    # In this order, a turn that commits meanwhile doesn't appear twice.
    running = {job.id async for job in session.jobs(state="open")}
    stored = await _history.read_recent(session, last)
    failed = [it for it in await session.get(_checkpoints.VARIABLE, []) if it["job"] not in running]
    return stored + _checkpoints.failed_turns(stored, failed) if failed else stored


class _Events:
    """The events of a run, and its exception. The adapter makes that a chunk, so the job would succeed."""

    def __init__(self, events: AsyncIterator[Any]) -> None:
        self._events = events
        self.error: Exception | None = None

    async def read(self) -> AsyncIterator[Any]:
        try:
            async for event in self._events:
                yield event
        except ai.RunCancelled:
            raise
        except (ai.UserError, ai.UsageLimitExceeded, ai.UnexpectedModelBehavior) as error:
            # Another attempt would replay the same responses.
            self.error = mark_final(error)
            raise
        except Exception as error:
            self.error = error
            raise
        finally:
            await close_async(self._events)


def _adapter(agent: AbstractAgent[Any, Any], chat: str, message: dict[str, Any]) -> VercelAIAdapter[Any, Any]:
    body = json.dumps({"id": chat, "trigger": "submit-message", "messages": [message]})
    try:
        run_input = VercelAIAdapter.build_run_input(body.encode())
    except ValidationError as error:
        raise mark_final(error) from None
    options: dict[str, Any] = {
        "manage_message_history": "server",
        "server_message_id": answer_id(message["id"]),
    }
    return VercelAIAdapter(agent, run_input, sdk_version=_SDK_VERSION, **options)


def _only_approvals(message: dict[str, Any]) -> dict[str, Any]:
    """Anything else in the message, such as a tool's arguments or result, comes from the stored history."""
    if not (parts := approvals_in(message)):
        raise mark_final(Invalid("the last message is neither a question nor the answer to an approval"))
    return {"id": message["id"], "role": "assistant", "parts": parts}


def _check_approvals(parts: list[dict[str, Any]], history: list[ai.ModelMessage]) -> None:
    for part in parts:
        if (part.get("approval") or {}).get("id") != _history.approval_id(history, part["toolCallId"]):
            raise mark_final(Invalid("the approval is for a call that is no longer pending"))


def _question(adapter: VercelAIAdapter[Any, Any], question_id: str) -> list[ai.ModelMessage]:
    """The new question as the agent gets it, marked as the start of a turn."""
    messages = adapter.sanitize_messages(adapter.messages)
    if not messages:
        raise mark_final(Invalid("the question is empty"))
    messages[0].metadata = {**(messages[0].metadata or {}), _history.QUESTION_ID: question_id}
    return messages


async def _rewind(
    session: AsyncTransaction, question_id: str, last: int, *, may_approve: bool
) -> _history.Stored:
    """Remove a question and all that follows it, if it was saved. Returns the recent history before it."""
    stored: _history.Stored = await session.get(_history.VARIABLE, [])
    with contextlib.suppress(ValueError):
        start = list(map(_history.question_id, stored)).index(question_id)
        if not may_approve and _history.has_approved_call(stored[start:]):
            # The approver would be asked again, and would see no sign of the first call.
            raise mark_final(PermissionError(f"{session.caller} may not replace an approved tool call"))
        session[_history.VARIABLE] = stored = stored[:start]
    return _history.recent(stored, last)


def _with_steps(agent: AbstractAgent[Any, Any], extra: list[Any] | None) -> list[Any]:
    present = list(extra or ())
    agent.root_capability.apply(present.append)
    has_steps = any(isinstance(capability, SnakepitSteps) for capability in present)
    return [*(extra or ()), *(() if has_steps else (SnakepitSteps(),))]


async def _cancel_on_stop(token: ai.CancellationToken) -> None:
    await until_stopped(asyncio.Event().wait())
    token.cancel()
