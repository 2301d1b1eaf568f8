"""Reads and writes the session of a chat. `history` decides what is written."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Self, cast

import pydantic_ai as ai
from pydantic import ValidationError
from pydantic_ai.agent import AbstractAgent
from pydantic_ai.capabilities import ProcessHistory
from pydantic_ai.ui.vercel_ai import VercelAIAdapter

from snakepit._client._aio_session import AsyncSession
from snakepit._client._transaction import AsyncTransaction
from snakepit._running import current
from snakepit._tools._durable import current_job, mark_final
from snakepit.errors import Invalid
from snakepit.integrations import _large_values
from snakepit.integrations._job_turn import turn_key
from snakepit.integrations._parts import ROOM_BYTES
from snakepit.integrations._pydantic_ai import messages
from snakepit.integrations._pydantic_ai.abridge import Abridging
from snakepit.integrations._pydantic_ai.history import SUPERSEDED, Checkpoint, Outcome, Turn, reconcile
from snakepit.integrations._pydantic_ai.job import record_decision
from snakepit.integrations._pydantic_ai.messages import Message, Part
from snakepit.integrations._pydantic_ai.recorder import CHECKPOINTS, Checkpoints, Recorder
from snakepit.integrations._pydantic_ai.steps import contains
from snakepit.integrations._ui_stream import answer_id, approvals_in, replaces_answer

if TYPE_CHECKING:
    from snakepit.worker._calls._invocation import Invocation

SDK_VERSION: Final = 7


async def read_history(session: AsyncSession, last: int) -> list[Message]:
    """The recent turns that have ended, including those that have failed."""
    # In this order, a turn that commits meanwhile doesn't appear twice.
    running = {job.id async for job in session.jobs(state="open")}
    saved = await _read_recent(session, last)
    failed = [it for it in await session.get(CHECKPOINTS, []) if it["job"] not in running]
    history: list[Message] = await _large_values.resolve(session, saved + reconcile(saved, failed).recovered)
    return history


@dataclass(kw_only=True)
class Attempt:
    """One attempt at a turn: `begin`, `run` and `save`."""

    adapter: VercelAIAdapter[Any, Any]
    session: AsyncTransaction
    # The same session, outside the transaction.
    direct: AsyncSession
    turn: Turn
    question: list[ai.ModelMessage]
    # The recent history before the turn. `save` adds the turn.
    messages: list[Message]
    denials: list[Message]
    checkpoints: Checkpoints
    recorder: Recorder
    # How many more bytes fit into the commit.
    room: int

    @classmethod
    async def begin(
        cls,
        agent: AbstractAgent[Any, Any],
        session: AsyncTransaction,
        request: Mapping[str, Any],
        *,
        may_approve: bool,
        last: int,
    ) -> Self:
        """Check a request, and bring the transaction's history to where the turn starts."""
        turn = _turn(request, session.caller, may_approve=may_approve)
        direct = _enter_chat(session)
        message = await _large_values.resolve(direct, _new_message(request))
        adapter = _adapter(agent, session.id, message)
        # If a job's transaction read the checkpoints, the next one would conflict with it.
        found: list[Checkpoint] = await (direct if current_job(None) else session).get(CHECKPOINTS, [])
        saved = (
            await session.get(messages.VARIABLE, []) if turn.replaces else await _read_recent(session, last)
        )
        history = reconcile(saved, found, turn)

        before = saved[: history.kept] + history.recovered
        is_cut = history.kept < len(saved)
        written = await _large_values.fit(direct, before if is_cut else history.recovered)
        if is_cut:
            session[messages.VARIABLE] = written
        elif written:
            session.extend(messages.VARIABLE, written)
        own = [it for it in found if it["key"] == turn.key]
        if len(own) < len(found):
            session[CHECKPOINTS] = []

        before = await _large_values.resolve(direct, messages.recent(before, last))
        question = [] if turn.question_id is None else _question(adapter, turn.question_id)
        checkpoints = Checkpoints(direct, session.draft, own)
        return cls(
            adapter=adapter,
            session=session,
            direct=direct,
            turn=turn,
            question=question,
            messages=before,
            denials=history.denials,
            checkpoints=checkpoints,
            recorder=Recorder(before, question, checkpoints),
            room=ROOM_BYTES - _large_values.size_of(written),
        )

    @property
    def is_question(self) -> bool:
        """Whether the turn answers a question, rather than continuing after approvals."""
        return self.turn.question_id is not None

    async def run(self, **options: Any) -> AsyncIterator[Any]:
        """Record the caller's decisions, and return the events of the agent's run."""
        if self.denials:
            await self._decide(dict.fromkeys(messages.open_calls(self.messages), ai.ToolDenied(SUPERSEDED)))
        elif not self.is_question:
            answers = options.get("deferred_tool_results") or self.adapter.deferred_tool_results
            answers = answers or ai.DeferredToolResults()
            answers.answered_by = await self._decide(answers.to_tool_call_results())
            options["deferred_tool_results"] = answers
        capabilities = options["capabilities"]
        capabilities.append(self.recorder)
        history = messages.load(self.messages + self.denials)
        if (abridging := Abridging(history, is_question=self.is_question)).is_needed:
            has_failed = any(messages.FAILED in (it.metadata or {}) for it in history)
            if has_failed and contains([self.adapter.agent.root_capability, *capabilities], ProcessHistory):
                # A processor may ask a model of its own, and pydantic-ai can't run it again after a refusal.
                history = abridging.abridge(history)
            capabilities.append(abridging)
        return self.adapter.run_stream_native(message_history=history, **options)

    async def save(self, result: ai.AgentRunResult[Any] | ai.RunCancelled) -> None:
        """Add the turn to the transaction."""
        output = getattr(result, "output", None)
        pending = output.approvals if isinstance(output, ai.DeferredToolRequests) else []
        outcome = Outcome(
            self.recorder.messages(result.all_messages(), result.run_id),
            is_stopped=isinstance(result, ai.RunCancelled),
            pending=[call.tool_call_id for call in pending],
            results=self.recorder.results,
        )
        history = reconcile(self.messages, self.checkpoints.own, self.turn, outcome)
        added = history.denials + history.turn
        self.session.extend(messages.VARIABLE, await _large_values.fit(self.direct, added, self.room))
        if self.checkpoints.own:
            self.session[CHECKPOINTS] = []
        self.messages = self.messages + added

    async def _decide(self, answers: Mapping[str, Any]) -> dict[str, str]:
        """Store a record for each pending call. Returns who has decided them."""
        stored = messages.last_response(self.messages)
        if stored is None or answers.keys() != messages.open_calls(self.messages).keys():
            raise mark_final(ai.UserError("the message must answer all pending approvals"))
        response = cast(ai.ModelResponse, messages.load([stored])[0])
        approvers: dict[str, str] = {}
        denials: dict[str, Part] = {}
        for call in response.tool_calls:
            answer = answers.get(call.tool_call_id)
            if not isinstance(answer, ai.ToolApproved | ai.ToolDenied):
                continue
            decision = await record_decision(response, call, answer, self.turn.caller)
            approvers[call.tool_call_id] = decision["by"] or ""
            if not decision["approved"]:
                denial = messages.result_of(self.messages, call.tool_call_id, "denied", decision["reason"])
                denial["answered_by"] = decision["by"]
                denials[messages.call_key(self.messages, call.tool_call_id)] = denial
        if denials and not self.checkpoints.own:
            # The record says that the call was denied, so it must stay denied if the turn fails.
            await self.checkpoints.write(messages.dump(self.question), denials)
        return approvers


def _enter_chat(session: AsyncTransaction) -> AsyncSession:
    """Mark the running job as a chat turn. Returns the chat's session outside the transaction."""
    call = cast("Invocation | None", current.get())
    if call is None or call.job is None:
        return AsyncSession(session._sender.transport, session.id, metadata=session.draft.scope.metadata)
    call.steps.is_chat_turn = True
    return call.callbacks.async_session(call)


async def _read_recent(session: AsyncSession | AsyncTransaction, count: int) -> list[Message]:
    """`messages.recent` for a session, without reading all of a long history."""
    wanted = count + 1
    while True:
        saved = await session.last(messages.VARIABLE, wanted)
        if len(saved) < wanted or any(map(messages.question_id, saved)):
            return messages.recent(saved, count)
        wanted *= 2


def _new_message(request: Mapping[str, Any]) -> dict[str, Any]:
    """A question, or only the approvals of an answer. Arguments and results come from the stored history."""
    message: dict[str, Any] = request["messages"][-1]
    if message["role"] == "user":
        return message
    parts = approvals_in(message)
    if not parts:
        raise mark_final(Invalid("the last message is neither a question nor the answer to an approval"))
    return {"id": message["id"], "role": "assistant", "parts": parts}


def _turn(request: Mapping[str, Any], caller: str, *, may_approve: bool) -> Turn:
    message = request["messages"][-1]
    is_question = message["role"] == "user"
    return Turn(
        key=turn_key(),
        caller=caller,
        may_approve=may_approve,
        question_id=message["id"] if is_question else None,
        replaces=is_question and replaces_answer(request),
        approvals={it["toolCallId"]: (it.get("approval") or {}).get("id") for it in approvals_in(message)},
    )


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
    return VercelAIAdapter(agent, run_input, sdk_version=SDK_VERSION, **options)


def _question(adapter: VercelAIAdapter[Any, Any], question_id: str) -> list[ai.ModelMessage]:
    """The new question as the agent gets it, marked as the start of a turn."""
    question = adapter.sanitize_messages(adapter.messages)
    if not question:
        raise mark_final(Invalid("the question is empty"))
    question[0].metadata = {**(question[0].metadata or {}), messages.QUESTION_ID: question_id}
    return question
