"""The variable `chat_checkpoints`: the messages of turns that have started a tool, but have not committed.

A job can fail or be cancelled at any point, which discards its transaction but not the effects of its tools.
So these writes bypass the transaction. The next turn that commits moves them into the history.
"""

from __future__ import annotations

import asyncio
from typing import Any, Final, cast

from pydantic_ai import ModelMessage, RunContext
from pydantic_ai.capabilities import AbstractCapability

from snakepit._client._transaction import AsyncTransaction
from snakepit._running import current
from snakepit._tools._durable import current_job, mark_final
from snakepit.errors import Invalid
from snakepit.integrations import _pydantic_ai_history as _history
from snakepit.integrations._pydantic_ai_history import Stored

VARIABLE: Final = "chat_checkpoints"
_UNKNOWN: Final = "The turn failed during this call, which may have taken effect."


def failed_turns(history: Stored, checkpoints: Stored) -> Stored:
    """The messages that one or more checkpoints add to a history, with a result for every tool call."""
    messages = _history.load(history)
    if any(map(_history.question_id, checkpoints[0]["new"][:1])):
        # No pending call has started, because its approval would have left an earlier checkpoint.
        messages += _history.close_calls(messages, "denied", _history.SUPERSEDED)
    # A turn may have been retried after a later one failed.
    keys = [it["key"] for it in checkpoints]
    for checkpoint in sorted(checkpoints, key=lambda it: keys.index(it["key"])):
        for message in _history.load(checkpoint["new"]):
            if is_question := _history.QUESTION_ID in (metadata := message.metadata or {}):
                # The original id is still in use if the question was regenerated, or is sent again.
                metadata[_history.QUESTION_ID] += f"-{checkpoint['key']}"
            if is_question or message.kind == "response":
                messages += _history.close_calls(messages, "interrupted", _UNKNOWN)
            messages.append(message)
    messages += _history.close_calls(messages, "interrupted", _UNKNOWN)
    return _history.dump(messages[len(history) :])


def check_retry(history: Stored, question_id: str) -> None:
    """Reject the retry of a failed turn that is already in the history. It would save its calls twice."""
    job = current_job(None)
    if job is not None and f"{question_id}-{job.idempotency_key}" in map(_history.question_id, history):
        raise mark_final(Invalid("a later turn has been saved, so send this question as a new message"))


async def recover(session: AsyncTransaction) -> Stored:
    """Add the failed turns of other jobs to the transaction's history. Returns this job's own checkpoints."""
    job = current_job(None)
    # If the transaction read them, the next checkpoint would conflict with it.
    checkpoints = await (_direct() if job else session).get(VARIABLE, [])
    own = [it for it in checkpoints if job and it["key"] == job.idempotency_key]
    if failed := [it for it in checkpoints if it not in own]:
        session.extend(_history.VARIABLE, failed_turns(await _history.read_recent(session, 1), failed))
        session[VARIABLE] = []
    return own


class Checkpoints(AbstractCapability[Any]):
    """Writes a turn's new messages before its tools run, and again once they have returned.

    `opening` is the turn's question, if it has one. `own` comes from `recover`, and gets the new checkpoints.
    """

    def __init__(self, session: AsyncTransaction, opening: list[ModelMessage], own: Stored) -> None:
        self._draft, self._opening, self._own = session.draft, opening, own
        self._changes, self._lock = self._draft.changes(), asyncio.Lock()
        if current_job(None) is not None:
            cast(Any, current.get()).steps.is_chat_turn = True

    async def before_tool_execute(self, ctx: RunContext[Any], *, args: Any, **_: Any) -> Any:
        """Record that the calls of the last response are starting."""
        if current_job(None) is not None:
            await self._write(ctx)
        return args

    async def before_model_request(self, ctx: RunContext[Any], request_context: Any) -> Any:
        """Record the results of the calls. A turn without tools writes nothing."""
        if self._own:
            await self._write(ctx)
        return request_context

    async def _write(self, ctx: RunContext[Any]) -> None:
        # A run counts the question among its messages.
        of_run = [it for it in ctx.messages if it.run_id == ctx.run_id][1 if self._opening else 0 :]
        turn, job = [*self._opening, *of_run], current_job()
        async with self._lock:
            new = turn[self._own[-1]["end"] if self._own else 0 :]
            if self._own and not new:
                return
            if self._draft.changes() != self._changes or self._draft.has_jobs:
                # These results could claim writes that a failure discards.
                new = [it for it in new if it.kind == "response" or it in self._opening]
            entry = {"job": job.id, "key": job.idempotency_key, "end": len(turn), "new": _history.dump(new)}
            await _direct().append(VARIABLE, entry)
            self._own.append(entry)


def _direct() -> Any:
    """The session of the running job, outside its transaction."""
    return cast(Any, current.get()).async_session
