"""Calls the `event_stream_handler` of `SnakepitSteps` inside steps, so that replays don't call it again.

A model's events go to it during that model's step. Each other event has a step of its own.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Any, Final

import pydantic_ai as ai
from pydantic_ai.capabilities import AbstractCapability, ProcessEventStream

from snakepit._running import warn_once, workflow_body
from snakepit._tools._until_stopped import close_async
from snakepit.integrations._agent_steps import run_step
from snakepit.integrations._pydantic_ai import internals, runs
from snakepit.integrations._pydantic_ai.run import Handler

_MODEL_EVENTS: Final = (ai.PartStartEvent, ai.PartDeltaEvent, ai.PartEndEvent, ai.FinalResultEvent)
_CALL_EVENTS: Final = ("function_tool_call", "output_tool_call")


class EventSteps(AbstractCapability[Any]):
    """What the handler adds to one run. `is_live` tells whether it needs the current response's events."""

    def __init__(self, handler: Handler, is_live: Callable[[], bool]) -> None:
        self._handler = handler
        self._is_live = is_live

    async def wrap_run_event_stream(self, ctx: ai.RunContext[Any], *, stream: Any) -> AsyncIterator[Any]:
        """Hand over the events of one node of the run."""
        events = aiter(stream)
        try:
            async for event in events:
                if not isinstance(event, _MODEL_EVENTS):
                    await self._deliver(ctx, event)
                elif self._is_live():
                    observer = ProcessEventStream[Any](self._handler)
                    rest: Any = observer.wrap_run_event_stream(ctx, stream=_chain(event, events))
                    async with contextlib.aclosing(rest):
                        async for later in rest:
                            yield later
                    return
                yield event
        finally:
            await close_async(events)

    async def _deliver(self, ctx: ai.RunContext[Any], event: Any) -> None:
        is_workflow = workflow_body.get() is not None
        own = internals.isolated(ctx) if is_workflow else ctx

        async def deliver(kind: str, tool_call_id: str | None) -> None:  # noqa: ARG001
            with internals.threads(are_allowed=True) if is_workflow else contextlib.nullcontext():
                await self._handler(own, _chain(event))

        subject = event.event_kind, getattr(event, "tool_call_id", None)
        if is_workflow and event.event_kind in _CALL_EVENTS:
            # After a stop, that tool won't run. But the results of running ones are still reported.
            await runs.call_step(deliver, "event", *subject, on_stop="skip")
        else:
            await run_step(deliver, "event", *subject)


@contextlib.asynccontextmanager
async def forward_emitted(handler: Handler | None, ctx: ai.RunContext[Any]) -> AsyncIterator[None]:
    """In a workflow's step: hand over what the block emits with its isolated context, as it happens."""
    if handler is None:
        yield
        return
    queue: asyncio.Queue[Any] = asyncio.Queue()

    async def forward() -> None:
        while (event := await queue.get()) is not None:
            try:
                await handler(ctx, _chain(event))
            except Exception as error:
                # Failing the step would repeat its tool.
                warn_once(f"an event_stream_handler raised {type(error).__name__} for a tool's own event")

    internals.redirect_events(ctx, queue.put_nowait)
    task = asyncio.create_task(forward())
    try:
        yield
        queue.put_nowait(None)
        await task
    finally:
        task.cancel()


async def _chain(first: Any, rest: AsyncIterator[Any] | None = None) -> AsyncIterator[Any]:
    yield first
    if rest is not None:
        async for event in rest:
            yield event
