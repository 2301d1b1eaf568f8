"""Collects the messages of a chat turn, and writes its checkpoints to the variable `chat_checkpoints`.

A job can fail or be cancelled at any point, which discards its transaction but not the effects of its tools.
So checkpoints bypass the transaction. The next turn that commits moves them into the history.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

import pydantic_ai as ai
from pydantic_ai.capabilities import AbstractCapability, CapabilityOrdering, WrapModelRequestHandler
from pydantic_ai.models import Model, ModelRequestContext

from snakepit._client._aio_session import AsyncSession
from snakepit._client._draft import Draft
from snakepit._tools._durable import current_job, mark_final, shared_key
from snakepit.errors import SnakepitError
from snakepit.integrations import _large_values
from snakepit.integrations._parts import is_too_large
from snakepit.integrations._pydantic_ai.deltas import MergingModel
from snakepit.integrations._pydantic_ai.effects import delivered_messages
from snakepit.integrations._pydantic_ai.history import Checkpoint, unrecorded
from snakepit.integrations._pydantic_ai.internals import emitted_events
from snakepit.integrations._pydantic_ai.job import JobRun
from snakepit.integrations._pydantic_ai.messages import (
    Message,
    Part,
    call_key,
    dump,
    open_calls,
    question_id,
    result_of,
)

CHECKPOINTS: Final = "chat_checkpoints"


class Checkpoints:
    """The checkpoints of the current job. `own` has those of its earlier attempts, and gets the new ones."""

    def __init__(self, session: AsyncSession, draft: Draft, own: list[Checkpoint]) -> None:
        self.own = own
        self._session = session
        self._draft = draft
        self._first_changes = draft.changes()
        self._lock = asyncio.Lock()

    async def write(self, messages: list[Message], results: Mapping[str, Part] | None = None) -> None:
        """In a job, record the turn's messages so far, and results that aren't among them."""
        job = current_job(None)
        if job is None:
            return
        async with self._lock:
            new = unrecorded(messages, self.own)
            end = self.own[-1]["end"] if self.own and not new else len(messages)
            if self._draft.changes() != self._first_changes or self._draft.has_jobs:
                # Results could claim writes that a failure discards.
                new = [it for it in new if it["kind"] == "response" or question_id(it) is not None]
                results = None
            if self.own and not new and not results:
                return
            checkpoint = Checkpoint(job=job.id, key=shared_key(), end=end, new=new)
            if results:
                checkpoint["results"] = dict(results)
            # A stop can interrupt the write, and then commits what this list has.
            self.own.append(checkpoint)
            try:
                await self._session.append(CHECKPOINTS, await _large_values.fit(self._session, checkpoint))
            except SnakepitError as error:
                self.own.pop()
                if is_too_large(error):
                    mark_final(error)
                raise


class Recorder(AbstractCapability[Any]):
    """Keeps a turn's messages as they occur, because history processors rewrite the run's own list.

    Processors run inside a model request. So what follows the latest response is still as it was added.
    """

    def __init__(
        self, before: list[Message], question: list[ai.ModelMessage], checkpoints: Checkpoints
    ) -> None:
        self.results: dict[str, Part] = {}
        self._before = before
        self._checkpoints = checkpoints
        # The messages up to the latest model request.
        self._sent = list(question)
        self._has_requested = False
        self._response_time: datetime | None = None

    def get_ordering(self) -> CapabilityOrdering:
        """See replayed requests too."""
        return CapabilityOrdering(position="outermost", wraps=[JobRun])

    def get_wrapper_model(self, model: Model) -> Model:
        """Merge tokens. A capability of its own would cost time in every hook."""
        return MergingModel(model)

    def messages(self, live: list[ai.ModelMessage], run_id: str | None) -> list[Message]:
        """The turn's messages so far. `live` is the run's own list."""
        return dump(self._sent + self._unsent(live, run_id))

    async def wrap_model_request(
        self,
        ctx: ai.RunContext[Any],
        *,
        request_context: ModelRequestContext,
        handler: WrapModelRequestHandler,
    ) -> ai.ModelResponse:
        """Record the results of the calls. A turn without tools writes nothing."""
        self._sent += self._unsent(ctx.messages, ctx.run_id)
        self._has_requested = True
        self._response_time = None
        if self._checkpoints.own:
            await self._checkpoints.write(dump(self._sent))
        with emitted_events(ctx) as events:
            try:
                response = await handler(request_context)
            finally:
                self._sent += delivered_messages(events)
        self._response_time = response.timestamp
        return response

    async def before_tool_execute(self, ctx: ai.RunContext[Any], *, args: Any, **_: Any) -> Any:
        """Record that the calls of the last response are starting."""
        await self._checkpoints.write(self.messages(ctx.messages, ctx.run_id))
        return args

    async def after_tool_execute(
        self, ctx: ai.RunContext[Any], *, call: ai.ToolCallPart, result: Any, **_: Any
    ) -> Any:
        """Keep the result. If a parallel call has none yet, write it now, because that may fail the turn."""
        turn = self.messages(ctx.messages, ctx.run_id)
        messages = self._before + turn
        running = open_calls(messages)
        if call.tool_call_id in running:
            value = result.return_value if isinstance(result, ai.ToolReturn) else result
            # An error here would keep the tool's step from being stored.
            with contextlib.suppress(SnakepitError, ValueError):
                key = call_key(messages, call.tool_call_id)
                self.results[key] = result_of(messages, call.tool_call_id, "success", value)
                if any(call_key(messages, it) not in self.results for it in running):
                    await self._checkpoints.write(turn, {key: self.results[key]})
        return result

    def _unsent(self, live: list[ai.ModelMessage], run_id: str | None) -> list[ai.ModelMessage]:
        if not self._has_requested:
            # The run has only its copy of the question, or the results of the calls that were decided.
            return [] if self._sent else [it for it in live if it.kind == "request" and it.run_id == run_id]
        responses = {it.timestamp: index for index, it in enumerate(live) if it.kind == "response"}
        if self._response_time in responses:
            return live[responses[self._response_time] :]
        # A stop has cut the response short, or a hook has rejected or replaced it.
        latest = live[max(responses.values(), default=len(live)) :]
        earlier = {it.timestamp for it in self._sent if it.kind == "response"}
        return latest if latest and latest[0].run_id == run_id and latest[0].timestamp not in earlier else []
