"""Watches and readers of the log, which continue on another node if their node dies."""

from __future__ import annotations

import asyncio
import math
import threading
from collections import deque
from typing import Any, Generic, Self, TypeVar

from snakepit._client._ops.log import LogEvent, LogState
from snakepit._client._ops.watches import WatchState
from snakepit._client._sender import AsyncSender, Sender
from snakepit._client._traces import short_traces
from snakepit._values._change import Update
from snakepit.errors import SnakepitError

T = TypeVar("T", Update, LogEvent)


class _Base(Generic[T]):
    __slots__ = ("_message", "_ready", "_state", "_stream")

    def __init__(self, state: WatchState | LogState) -> None:
        self._state: Any = state
        self._ready: deque[T] = deque()
        self._stream: Any = None
        # The message whose list is being read. It is kept in case the caller interrupts this.
        self._message: Any = None

    @property
    def position(self) -> int:
        """The log position of the last item read, or 0 before the first item."""
        # A new watch could not continue in the middle of the initial updates.
        position: int = 0 if self._ready else self._state.position
        return position

    def _accept(self, message: Any) -> T | None:
        item: T | list[T] | None = self._state.accept(message)
        if isinstance(item, list):
            self._ready.extend(item)
            return None
        return item


@short_traces
class ResumableStream(_Base[T]):
    """An iterator over a stream, and a context manager that closes it.

    If its node dies, it continues on another node without gaps or duplicates. `close` can be called from any
    thread, and ends a `next` that is waiting.
    """

    __slots__ = ("_closed", "_sender")

    def __init__(self, sender: Sender, state: WatchState | LogState) -> None:
        super().__init__(state)
        self._sender = sender
        self._closed = threading.Event()
        # Open the stream now, so that it includes changes before the first read.
        self._open()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        while not self._closed.is_set():
            if self._ready:
                return self._ready.popleft()
            try:
                item = self._next()
            except StopIteration:
                if self._state.ends:
                    self.close()
                else:
                    self._wait_to_reopen(None)
            except SnakepitError as error:
                self._wait_to_reopen(error)
            else:
                if item is not None:
                    return item
        raise StopIteration

    def close(self) -> None:
        """Close the stream and stop iteration."""
        self._closed.set()
        if self._stream is not None:
            self._stream.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _next(self) -> T | None:
        if self._stream is None:
            if self._state.needs_initial_values:
                self._ready.extend(self._sender.run(self._state.missing_initial_values()))
            self._open()
            return None
        if self._message is None:
            self._message = next(self._stream)
        if (steps := self._state.missing_items(self._message)) is not None:
            self._sender.run(steps)
        message, self._message = self._message, None
        return self._accept(message)

    def _open(self) -> None:
        call = self._state.call()
        stream: Any = self._sender.transport.stream(call.method, call.request, timeout_s=math.inf)
        self._stream = stream
        if self._closed.is_set():
            stream.close()
        self._state.stream_opened(stream.index())

    def _wait_to_reopen(self, error: SnakepitError | None) -> None:
        """Wait before the stream is opened again. Raises the error if a retry cannot help."""
        if self._message is not None:
            self._stream.close()
        self._stream = self._message = None
        if not self._closed.is_set():
            self._closed.wait(self._state.delay_after(error))


class Watch(ResumableStream[Update]):
    """An iterator over variable updates. To resume it later, pass its `position` as `after` to a new watch.

    Raises SessionNotFoundError if the session is deleted or expires, and FellBehind if changes arrive faster
    than you read them. Both are in `snakepit.errors`.
    """

    __slots__ = ()


class Log(ResumableStream[LogEvent]):
    """An iterator over the event log, in order.

    Notebooks preview the first events as a table, without consuming them.
    """

    __slots__ = ()

    def _repr_html_(self) -> str:
        from snakepit._client import _html

        with Log(self._sender, self._state.preview(_html.ROWS_MAX + 1)) as events:
            return _html.table(events)


@short_traces
class AsyncResumableStream(_Base[T]):
    """`ResumableStream` for asyncio: an async iterator, and an async context manager that closes it.

    It opens the stream when it is entered or first read.
    """

    __slots__ = ("_closed", "_sender")

    def __init__(self, sender: AsyncSender, state: WatchState | LogState) -> None:
        super().__init__(state)
        self._sender = sender
        self._closed = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        while not self._closed:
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
        self._closed = True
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
        return self._accept(message)

    async def _open(self) -> None:
        call = self._state.call()
        stream: Any = self._sender.transport.stream(call.method, call.request, timeout_s=math.inf)
        self._stream = stream
        self._state.stream_opened(await stream.index())

    async def _wait_to_reopen(self, error: SnakepitError | None) -> None:
        """Wait before the stream is opened again. Raises the error if a retry cannot help."""
        if self._message is not None:
            await self._stream.aclose()
        self._stream = self._message = None
        if not self._closed:
            await asyncio.sleep(self._state.delay_after(error))


class AsyncWatch(AsyncResumableStream[Update]):
    """An async iterator over variable updates. See `Watch`."""

    __slots__ = ()


class AsyncLog(AsyncResumableStream[LogEvent]):
    """An async iterator over the event log, in order."""

    __slots__ = ()
