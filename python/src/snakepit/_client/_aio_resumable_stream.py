"""A server stream that survives node failures, for asyncio. Watches and log readers are built on it."""

from __future__ import annotations

import asyncio
import math
import threading
from collections import deque
from typing import Any, Generic, Self, TypeVar

from snakepit._client._ops.log import LogEvent, LogState
from snakepit._client._ops.watches import WatchState
from snakepit._client._sender import AsyncSender
from snakepit._client._traces import short_traces
from snakepit._values._change import Update
from snakepit.errors import SnakepitError

T = TypeVar("T", Update, LogEvent)


@short_traces
class AsyncResumableStream(Generic[T]):
    """An iterator over a stream, and a context manager that closes it.

    The stream opens when it is entered or first read. If its node fails, it resumes on another node without
    gaps or duplicates. `state` tracks the position, and decides which errors to retry.
    """

    __slots__ = ("_closed", "_message", "_ready", "_sender", "_state", "_stream")

    def __init__(self, sender: AsyncSender, state: WatchState | LogState) -> None:
        self._sender = sender
        self._state: Any = state
        self._ready: deque[T] = deque()
        self._stream: Any = None
        # A message whose long list is still being fetched. Keeping it here makes reads safe to interrupt.
        self._message: Any = None
        self._closed = threading.Event()

    @property
    def position(self) -> int:
        """The log position of the last item read, or 0 before the first item."""
        # A new watch can't resume in the middle of the initial updates.
        position: int = 0 if self._ready else self._state.position
        return position

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        while not self._closed.is_set():
            if self._ready:
                return self._ready.popleft()
            try:
                item = await self._next()
            except StopAsyncIteration:
                if self._state.ends:
                    await self.aclose()
                else:
                    await self._wait_to_reopen(None)
            except SnakepitError as error:
                await self._wait_to_reopen(error)
            else:
                if item is not None:
                    return item
        raise StopAsyncIteration

    async def aclose(self) -> None:
        """Close the stream and stop iteration."""
        self._closed.set()
        if self._stream is not None:
            await self._stream.aclose()

    async def __aenter__(self) -> Self:
        if self._stream is None:
            await self._open()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def _next(self) -> T | None:
        if self._stream is None:
            if self._state.needs_initial_values:
                self._ready.extend(await self._sender.run(self._state.missing_initial_values()))
            await self._open()
            return None
        if self._message is None:
            self._message = await anext(self._stream)
        if (steps := self._state.missing_items(self._message)) is not None:
            await self._sender.run(steps)
        message, self._message = self._message, None
        item: T | list[T] | None = self._state.accept(message)
        if isinstance(item, list):
            self._ready.extend(item)
            return None
        return item

    async def _open(self) -> None:
        call = self._state.call()
        stream: Any = self._sender.transport.stream(call.method, call.request, timeout_s=math.inf)
        self._stream = stream
        if self._closed.is_set():
            await stream.aclose()
        self._ready.extend(self._state.stream_opened(await stream.index()))
        if isinstance(self._state, LogState):
            await self._sender.run(self._state.warn_of_removals())

    async def _wait_to_reopen(self, error: SnakepitError | None) -> None:
        """Back off before reopening the stream. Raises the error if it isn't retryable."""
        if self._message is not None:
            await self._stream.aclose()
        self._stream = self._message = None
        if not self._closed.is_set():
            await self._back_off(self._state.delay_after(error))

    async def _back_off(self, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
