"""Durable pydantic-ai agents, and chat turns for the AI SDK's `useChat`. See docs/guides/agents.md."""

from __future__ import annotations

import asyncio
import inspect
import json
from collections.abc import AsyncIterator, Callable, Mapping
from typing import Any

from snakepit._client._aio_session import AsyncSession
from snakepit._client._transaction import AsyncTransaction
from snakepit._tools._durable import mark_final
from snakepit._tools._until_stopped import close_async, until_stopped
from snakepit.integrations._extras import needs_extra, require_minimum
from snakepit.integrations._ui_stream import answer_id

with needs_extra("pydantic-ai"):
    import pydantic_ai as ai

    require_minimum("pydantic-ai", ai.__version__)

    from pydantic_ai.agent import AbstractAgent
    from pydantic_ai.ui.vercel_ai import VercelAIAdapter

from snakepit.integrations._pydantic_ai import internals as _internals
from snakepit.integrations._pydantic_ai import messages as _messages
from snakepit.integrations._pydantic_ai import runs as _runs
from snakepit.integrations._pydantic_ai.chat import SDK_VERSION, Attempt, read_history
from snakepit.integrations._pydantic_ai.job import reject_response
from snakepit.integrations._pydantic_ai.steps import SnakepitSteps, with_steps

__all__ = ["SnakepitSteps", "chat_turn", "ui_messages"]

_internals.check()
_runs.watch(with_steps)


async def chat_turn(
    agent: AbstractAgent[Any, Any],
    session: AsyncTransaction,
    request: Mapping[str, Any],
    *,
    may_approve: bool = True,
    last: int = 200,
    on_complete: Callable[[ai.AgentRunResult[Any]], object] | None = None,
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
    - `on_complete`: a sync or async function that gets the run's result, with its output and usage, unless
      the turn is stopped. It runs before the commit, so it can write to the session or call `set_result`.
    - `options`: passed on to the agent's run, such as `deps` or `usage_limits`.
    """
    attempt = await Attempt.begin(agent, session, request, may_approve=may_approve, last=last)
    results: list[ai.AgentRunResult[Any] | ai.RunCancelled] = []
    # Cancelling the adapter's stream instead would lose the partial answer.
    stop = options.pop("cancellation_token", None) or ai.CancellationToken()
    options["capabilities"] = with_steps(agent, options.get("capabilities"))
    events = _Events(await attempt.run(cancellation_token=stop, **options))

    async def keep(result: ai.AgentRunResult[Any] | ai.RunCancelled) -> None:
        """The adapter would call a sync function on a thread."""
        results.append(result)

    chunks = attempt.adapter.transform_stream(events.read(), on_complete=keep, on_cancel=keep)
    watcher = asyncio.create_task(_cancel_on_stop(stop))
    try:
        async for chunk in chunks:
            if events.error is not None or chunk.type == "error":  # type: ignore[attr-defined]
                raise events.error or RuntimeError(chunk.error_text)  # type: ignore[attr-defined]
            if results:
                # In a callback of the adapter, an exception would lose its type.
                result = results.pop()
                await attempt.save(result)
                if on_complete is not None and isinstance(result, ai.AgentRunResult):
                    returned = on_complete(result)
                    if inspect.isawaitable(returned):
                        await returned
            # On a resumed stream, `start` would empty the message that an approval continues.
            if chunk.type != "done" and (attempt.is_question or chunk.type != "start"):  # type: ignore[attr-defined]
                data = json.loads(chunk.encode(SDK_VERSION))
                if data["type"] == "tool-approval-request":
                    data["approvalId"] = _messages.call_key(attempt.messages, data["toolCallId"])
                yield data
    finally:
        watcher.cancel()
        await close_async(chunks)


async def ui_messages(session: AsyncSession, *, last: int = 200) -> list[dict[str, Any]]:
    """The history that `chat_turn` has saved, as messages for `useChat`. Pass this function to `chat_app`.

    It has the whole turns among the `last` stored messages. As in a stream, each answer is one message,
    which has `metadata.stopped` if it was stopped.
    """
    turns: list[tuple[str, list[_messages.Message]]] = []
    for stored in await read_history(session, last):
        if (question_id := _messages.question_id(stored)) is not None:
            turns.append((question_id, []))
            (stored["metadata"] or {}).pop(_messages.QUESTION_ID)
        (stored.get("metadata") or {}).pop(_messages.FAILED, None)
        if turns:
            turns[-1][1].append(stored)
    shown: list[dict[str, Any]] = []
    later_ids: set[str] = set()
    for question_id, turn in reversed(turns):
        stops = [(it.get("metadata") or {}).pop(_messages.STOPPED, False) for it in turn]
        mark = {"metadata": {"stopped": True}} if any(stops) else {}
        dumped = VercelAIAdapter.dump_messages(_messages.load(turn), sdk_version=SDK_VERSION)
        question, *rest = (it.model_dump(mode="json", by_alias=True, exclude_none=True) for it in dumped)
        if question["id"] in later_ids:
            # A failed turn stays next to its edited or regenerated version, and the page needs unique ids.
            question["id"] = question_id
        later_ids.add(question["id"])
        steps = ([{"type": "step-start"}, *it["parts"]] for it in rest if it["role"] == "assistant")
        parts: list[Any] = [part for one in steps for part in one]
        for part in parts:
            if part.get("state") == "approval-requested":
                part["approval"]["id"] = _messages.call_key(turn, part["toolCallId"])
        shown[:0] = [question, {"id": answer_id(question_id), "role": "assistant", "parts": parts} | mark]
    return shown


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
            # Only the user decides whether another attempt is worth its cost.
            self.error = mark_final(error)
            await reject_response(error)
            raise
        except Exception as error:
            self.error = error
            raise
        finally:
            await close_async(self._events)


async def _cancel_on_stop(token: ai.CancellationToken) -> None:
    await until_stopped(asyncio.Event().wait())
    token.cancel()
