"""Merges the tokens of a chat turn as they leave the model, instead of only when the worker sends them.

On its way through pydantic-ai and the AI SDK's adapter, each event costs much more than reading its token.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
from collections import deque
from collections.abc import AsyncIterator
from typing import Any, Final

import anyio
import pydantic_ai as ai
from pydantic_ai.models.wrapper import WrapperModel

from snakepit._tools._until_stopped import close_async
from snakepit.integrations._pydantic_ai import internals
from snakepit.worker._wire._outbox import DRAFT_INTERVAL_S, DRAFT_INTERVAL_S_MAX

_TEXT_DELTAS: Final = (ai.TextPartDelta, ai.ThinkingPartDelta)
# Providers repeat these with every token. A delta with any other field, such as a citation, stays as it is.
_REPEATED_FIELDS: Final = frozenset(("content_delta", "part_delta_kind", "provider_name"))
_PAUSE_PER_DELIVERY: Final = 4


class MergingModel(WrapperModel):
    """A model whose streams have fewer and longer deltas."""

    @contextlib.asynccontextmanager
    async def request_stream(self, *positional: Any, **named: Any) -> AsyncIterator[Any]:
        """Read the provider's events with a `Reader`."""
        async with self.wrapped.request_stream(*positional, **named) as stream:
            reader = Reader()
            restore = internals.intercept(
                stream, events=reader.merge, response=reader.without_waiting_text, before_cancel=reader.stop
            )
            try:
                yield stream
            finally:
                await reader.close()
                # A stream that is cut short is asked for its response after this.
                if not reader.waiting:
                    restore()


class Reader:
    """Reads the text of one stream ahead of the run, but never past another event.

    Text waits for further tokens only during the pause that follows the previous text.
    """

    def __init__(self) -> None:
        # What was read, but not yet passed on.
        self.waiting: deque[_Batch] = deque()
        self._has_news = asyncio.Event()
        self._is_drained = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._is_stopped = False

    async def merge(self, events: AsyncIterator[Any]) -> AsyncIterator[Any]:
        """The same events, with the same text, and then the same exception."""
        loop = asyncio.get_running_loop()
        task = self._task = loop.create_task(self._read(events))
        task.add_done_callback(self._end)
        due = loop.time()
        while self.waiting or not task.done():
            self._has_news.clear()
            if not self.waiting:
                self._is_drained.set()
                await self._has_news.wait()
                continue
            may_grow = len(self.waiting) == 1 and self.waiting[0].kind is not None and not task.done()
            if may_grow and due > loop.time():
                timer = loop.call_at(due, self._has_news.set)
                await self._has_news.wait()
                timer.cancel()
            batch, began = self.waiting.popleft(), loop.time()
            yield batch.event()
            if batch.kind is not None:
                due = loop.time() + _pause_s(loop.time() - began)
        if not self._is_stopped:
            await task

    def without_waiting_text(self, response: ai.ModelResponse) -> ai.ModelResponse:
        """The response as far as the run has seen it, so that a stopped turn saves what it has streamed."""
        # Before a later part, the missing text would be a gap.
        if len(self.waiting) != 1 or self.waiting[0].kind is None or not response.parts:
            return response
        *others, last = response.parts
        if isinstance(last, ai.TextPart | ai.ThinkingPart):
            last = dataclasses.replace(last, content=last.content.removesuffix(self.waiting[0].text()))
        return dataclasses.replace(response, parts=[*others, last])

    def stop(self) -> None:
        """Read no further. Closing the provider's response during a read would raise a connection error."""
        if self._task is not None and not self._is_stopped:
            self._is_stopped = self._task.cancel()

    async def close(self) -> None:
        """Stop, and wait for the reading task."""
        self.stop()
        if self._task is not None and not self._task.done():
            with anyio.CancelScope(shield=True):
                await asyncio.wait([self._task])

    async def _read(self, events: AsyncIterator[Any]) -> None:
        try:
            async for event in events:
                kind = _kind_of_text(event)
                if kind is not None and self.waiting and self.waiting[-1].kind == kind:
                    self.waiting[-1].events.append(event)
                    continue
                self.waiting.append(_Batch(kind, [event]))
                self._has_news.set()
                if kind is None:
                    self._is_drained.clear()
                    await self._is_drained.wait()
        finally:
            await close_async(events)

    def _end(self, task: asyncio.Task[None]) -> None:
        self._has_news.set()
        if not task.cancelled():
            # If the run has left meanwhile, asyncio would log an error that concerns nobody.
            task.exception()


@dataclasses.dataclass
class _Batch:
    """Consecutive deltas with the same `_kind_of_text`, or any one event."""

    kind: object
    events: list[Any]

    def text(self) -> str:
        return "".join(it.delta.content_delta for it in self.events)

    def event(self) -> Any:
        first = self.events[0]
        if len(self.events) == 1:
            return first
        return dataclasses.replace(first, delta=dataclasses.replace(first.delta, content_delta=self.text()))


def _pause_s(delivery_s: float) -> float:
    """A saturated worker also reads tokens slowly, so a fixed pause would merge none of them."""
    return max(DRAFT_INTERVAL_S, min(_PAUSE_PER_DELIVERY * delivery_s, DRAFT_INTERVAL_S_MAX))


def _kind_of_text(event: Any) -> object:
    """A value that is equal for deltas that can be merged. None unless the event only adds text to a part."""
    if not isinstance(event, ai.PartDeltaEvent) or not isinstance(delta := event.delta, _TEXT_DELTAS):
        return None
    is_plain = _REPEATED_FIELDS.issuperset(name for name, it in vars(delta).items() if it is not None)
    return (event.index, type(delta), delta.provider_name) if is_plain and delta.content_delta else None
