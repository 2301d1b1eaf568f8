"""Drives what a tool returns to completion: awaits it, or streams its items to the node."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Generator, Iterator
from typing import Any, Final

from snakepit._proto.worker_v1_pb2 import Chunk
from snakepit.errors import Exhausted
from snakepit.worker._calls import _outcome
from snakepit.worker._calls._invocation import AsyncCredits, Invocation, SyncCredits
from snakepit.worker._execution._interface import Interface
from snakepit.worker._host._entries import Entry
from snakepit.worker._jobs import _items
from snakepit.worker._runtime._tool_loop import ToolLoop
from snakepit.worker._wire._outbox import Outbox

# Types that need not be awaited or iterated. Most results have one of them.
_PLAIN_TYPES: Final = frozenset((type(None), bool, int, float, str, bytes, list, tuple, dict))
_END: Final = object()


class Streams:
    """Sends the items of generators: as chunks for a streaming call, and through `_items` for a job."""

    def __init__(self, interface: Interface, outbox: Outbox, tools: ToolLoop, bytes_max: int) -> None:
        self._interface = interface
        self._outbox = outbox
        self._tools = tools
        self.bytes_max = bytes_max

    def resolve(self, invocation: Invocation, value: Any) -> Any:
        """The final value of a call. Awaits awaitables, and sends the items of generators."""
        is_streamed = _items.is_streamed(invocation)
        if type(value) in _PLAIN_TYPES and not is_streamed:
            return value
        if _must_await(value):
            value = self._tools.run(value)
        if invocation.job is not None and not is_streamed and _items.is_other_iterator(value):
            self._tools.run(_discard(value))
            raise _items.iterator_error(value)
        if isinstance(value, AsyncIterator):
            return self._tools.run(self._stream_async(invocation, value))
        if isinstance(value, Iterator):
            return self._stream(invocation, value)
        if is_streamed:
            return self._stream(invocation, iter((value,)))
        return value

    def _stream(self, invocation: Invocation, items: Iterator[Any]) -> Any:
        """Send a generator's items as the node has room. The result is the generator's return value."""
        if invocation.job is not None:
            if invocation.entry.idle_timeout_s is not None:
                items = _items.with_idle_timeout(items, invocation)
            try:
                return _items.Items(
                    invocation, self._outbox, self._interface.encoder(invocation, item=True)
                ).run(items)
            finally:
                _close(items)
        if not invocation.call.stream:
            _close(items)
            return self._interface.unexpected_stream(_explain_stream(invocation.entry))
        credits = invocation.credits
        assert isinstance(credits, SyncCredits)  # noqa: S101
        number = 0
        try:
            while invocation.stop_reason is None:
                try:
                    item = next(items)
                except StopIteration as end:
                    return end.value
                chunk = self._chunk(invocation, number, item)
                if not credits.take():
                    break
                self._outbox.post(chunk)
                number += 1
        finally:
            _close(items)
        return None

    async def resolve_async(self, invocation: Invocation, value: Any) -> Any:
        """Like `resolve`, on the tools' loop."""
        is_streamed = _items.is_streamed(invocation)
        if _must_await(value):
            value = await value
        if invocation.job is not None and not is_streamed and _items.is_other_iterator(value):
            await _discard(value)
            raise _items.iterator_error(value)
        if isinstance(value, AsyncIterator):
            return await self._stream_async(invocation, value)
        if isinstance(value, Iterator):
            results: list[Any] = []
            # The wrapper would not close other iterators at their end, such as files.
            may_return = invocation.job is not None or isinstance(value, Generator)
            items = _items.keep_result(value, results) if may_return else value
            last = await self._stream_async(invocation, _iterate_in_thread(items, self._tools.run_blocking))
            return self._returned(invocation, results[0]) if results else last
        if is_streamed:
            return await self._stream_async(
                invocation, _iterate_in_thread(iter((value,)), self._tools.run_blocking)
            )
        return value

    def _returned(self, invocation: Invocation, value: Any) -> Any:
        """What the generator of an async tool has returned. If it cannot be sent, a stream drops it."""
        results = invocation.entry.results
        if invocation.job is not None or (results is not None and results.typed):
            return value
        with contextlib.suppress(Exception):
            encoded, payload = self._interface.encoder(invocation)(value)
            if len(encoded.value) + len(payload or b"") <= self.bytes_max - _outcome.FRAME_BYTES:
                return _items.Encoded(encoded, payload)
        return None

    async def _stream_async(self, invocation: Invocation, items: AsyncIterator[Any]) -> Any:
        if invocation.job is not None:
            try:
                return await _items.Items(
                    invocation, self._outbox, self._interface.encoder(invocation, item=True)
                ).run_async(items)
            finally:
                await _aclose(items)
        if not invocation.call.stream:
            await _aclose(items)
            return self._interface.unexpected_stream(_explain_stream(invocation.entry))
        number = 0
        try:
            async for item in items:
                if invocation.stop_reason is not None and invocation.entry.is_async:
                    # A generator that never awaits gives its cancellation no chance to arrive. It must arrive
                    # now, and not during the generator's cleanup.
                    await asyncio.sleep(0)
                    raise asyncio.CancelledError
                chunk = self._chunk(invocation, number, item)
                # If a sync function returned an async generator, it waits for credits on a thread.
                if isinstance(invocation.credits, AsyncCredits):
                    await invocation.credits.take()
                elif invocation.credits is not None and not await asyncio.to_thread(invocation.credits.take):
                    break
                self._outbox.post(chunk)
                number += 1
        finally:
            await _aclose(items)

    def _chunk(self, invocation: Invocation, number: int, item: object) -> Chunk:
        call = invocation.call
        data, is_final, metadata = self._interface.chunk(invocation, item)
        if len(data) > self.bytes_max // 2:
            raise Exhausted(_outcome.too_large_message("a chunk", len(data), self.bytes_max // 2))
        return Chunk(
            sequence=call.sequence,
            chunk_id=f"{call.tool}-{number}",
            data=data,
            metadata=metadata,
            is_final=is_final,
        )


def _explain_stream(entry: Entry) -> str:
    """The message for a stream that the call does not expect."""
    # Nodes refuse streaming calls of other tools.
    mark = "" if entry.supports_streaming else "mark it with @tool(supports_streaming=True), and "
    return (
        "the tool returned a generator or iterator, but the call expects one value; return a list, or "
        f"{mark}use a streaming call"
    )


def _must_await(value: object) -> bool:
    """What `until_stopped` makes of a request can be awaited too, but a tool returns it for its items."""
    return inspect.isawaitable(value) and not isinstance(value, AsyncGenerator)


def _close(items: Iterator[Any]) -> None:
    """Close a generator. Other iterators need no closing."""
    if hasattr(items, "close"):
        items.close()


async def _aclose(items: AsyncIterator[Any]) -> None:
    """The same for async iterators."""
    if hasattr(items, "aclose"):
        await items.aclose()


async def _discard(items: Iterator[Any] | AsyncIterator[Any]) -> None:
    """Close an iterator of either kind."""
    if isinstance(items, AsyncIterator):
        await _aclose(items)
    else:
        _close(items)


async def _iterate_in_thread(
    items: Iterator[Any], to_thread: Callable[..., Awaitable[Any]]
) -> AsyncIterator[Any]:
    """The items of a sync generator. `to_thread` computes them, and works like `asyncio.to_thread`."""
    try:
        while (item := await to_thread(next, items, _END)) is not _END:
            yield item
    finally:
        _close(items)
