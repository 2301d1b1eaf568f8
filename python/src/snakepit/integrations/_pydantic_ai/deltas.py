"""Merges the tokens of a chat turn as they leave the model, instead of only when the worker sends them.

On its way through pydantic-ai and the AI SDK's adapter, each event costs much more than reading its token.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
from collections.abc import AsyncIterator
from typing import Any, Final

import anyio
import pydantic_ai as ai
from pydantic_ai.models import Model
from pydantic_ai.models.wrapper import WrapperModel

from snakepit._tools._until_stopped import close_async
from snakepit.integrations._pydantic_ai import internals
from snakepit.worker._wire._outbox import DRAFT_INTERVAL_S, DRAFT_INTERVAL_S_MAX

_TEXT_DELTAS: Final = (ai.TextPartDelta, ai.ThinkingPartDelta)
# Providers repeat these with every token. A delta with any other field, such as a citation, stays as it is.
_REPEATED_FIELDS: Final = frozenset(("content_delta", "part_delta_kind", "provider_name"))
_PAUSE_PER_DELIVERY: Final = 4


class MergingModel(WrapperModel):
    """A model whose streams have fewer and longer deltas. `readers` has those of its open streams."""

    def __init__(self, wrapped: Model, readers: set[Reader]) -> None:
        super().__init__(wrapped)
        self._readers = readers

    @contextlib.asynccontextmanager
    async def request_stream(self, *positional: Any, **named: Any) -> AsyncIterator[Any]:
        """Read the provider's events with a `Reader`."""
        async with self.wrapped.request_stream(*positional, **named) as stream:
            self._readers.add(reader := Reader())
            internals.wrap_provider_events(stream, reader.merge)
            try:
                yield stream
            finally:
                self._readers.remove(reader)
                await reader.close()


class Reader:
    """Reads the text of one stream ahead of the run, but never past another event.

    Text waits for further tokens only during the pause that follows the previous text.
    """

    def __init__(self) -> None:
        # None follows the last batch.
        self._batches: asyncio.Queue[_Batch | None] = asyncio.Queue()
        self._latest: _Batch | None = None
        self._task: asyncio.Task[None] | None = None
        self._is_stopped = False
        # Whether the run has dealt with all that was read, or will never do so.
        self._is_drained = asyncio.Event()
        self._is_drained.set()

    async def merge(self, events: AsyncIterator[Any]) -> AsyncIterator[Any]:
        """The same events, with the same text, and then the same exception."""
        loop = asyncio.get_running_loop()
        self._task = loop.create_task(self._read(events))
        self._task.add_done_callback(self._end)
        due = loop.time()
        while (batch := await self._batches.get()) is not None:
            if not batch.is_closed.is_set() and due > loop.time():
                timer = loop.call_at(due, batch.is_closed.set)
                await batch.is_closed.wait()
                timer.cancel()
            batch.is_closed.set()
            began = loop.time()
            yield batch.event()
            if batch.kind is not None:
                due = loop.time() + _pause_s(loop.time() - began)
            if self._batches.empty():
                self._is_drained.set()
        self._is_drained.set()
        await self._task

    async def stop(self) -> None:
        """Read no further, and wait until the run has all text. A stopped turn saves what was read."""
        if not self._is_drained.is_set():
            self._cancel()
            await self._is_drained.wait()

    async def close(self) -> None:
        """End the reading task, before the provider's response is closed."""
        self._cancel()
        self._is_drained.set()
        if self._task is not None and not self._task.done():
            with anyio.CancelScope(shield=True):
                await asyncio.wait([self._task])

    def _cancel(self) -> None:
        if self._task is not None and not self._is_stopped:
            self._is_stopped = True
            self._task.cancel()
            self._close_batch()

    async def _read(self, events: AsyncIterator[Any]) -> None:
        try:
            async for event in events:
                kind, latest = _kind_of_text(event), self._latest
                if latest is not None and kind == latest.kind and not latest.is_closed.is_set():
                    latest.events.append(event)
                    continue
                self._close_batch()
                self._latest = _Batch(kind, [event])
                self._is_drained.clear()
                self._batches.put_nowait(self._latest)
                if kind is None:
                    self._close_batch()
                    await self._is_drained.wait()
        finally:
            await close_async(events)

    def _end(self, task: asyncio.Task[None]) -> None:
        self._close_batch()
        if not task.cancelled():
            # If the run has left meanwhile, asyncio would log an error that concerns nobody.
            task.exception()
        if not self._is_stopped:
            self._batches.put_nowait(None)

    def _close_batch(self) -> None:
        if self._latest is not None:
            self._latest.is_closed.set()


@dataclasses.dataclass
class _Batch:
    """Consecutive deltas with the same `_kind_of_text`, or any one event."""

    kind: object
    events: list[Any]
    is_closed: asyncio.Event = dataclasses.field(default_factory=asyncio.Event)

    def event(self) -> Any:
        first = self.events[0]
        if len(self.events) == 1:
            return first
        text = "".join(it.delta.content_delta for it in self.events)
        return dataclasses.replace(first, delta=dataclasses.replace(first.delta, content_delta=text))


def _pause_s(delivery_s: float) -> float:
    """A saturated worker also reads tokens slowly, so a fixed pause would merge none of them."""
    return max(DRAFT_INTERVAL_S, min(_PAUSE_PER_DELIVERY * delivery_s, DRAFT_INTERVAL_S_MAX))


def _kind_of_text(event: Any) -> object:
    """A value that is equal for deltas that can be merged. None unless the event only adds text to a part."""
    if not isinstance(event, ai.PartDeltaEvent) or not isinstance(delta := event.delta, _TEXT_DELTAS):
        return None
    is_plain = _REPEATED_FIELDS.issuperset(name for name, it in vars(delta).items() if it is not None)
    return (event.index, type(delta), delta.provider_name) if is_plain and delta.content_delta else None
