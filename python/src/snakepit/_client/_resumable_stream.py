# Generated from _aio_resumable_stream.py by scripts/lib/sync_client.py. Do not edit.
"""A server stream that survives node failures. Watches and log readers are built on it."""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from typing import Any, Generic, Self, TypeVar

from snakepit._client._ops.log import LogEvent, LogState
from snakepit._client._ops.watches import WatchState
from snakepit._client._sender import Sender
from snakepit._client._traces import short_traces
from snakepit._values._change import Update
from snakepit.errors import SnakepitError

T = TypeVar("T", Update, LogEvent)


@short_traces
class ResumableStream(Generic[T]):
    """An iterator over a stream, and a context manager that closes it.

    The stream opens when it is entered or first read. If its node fails, it resumes on another node without
    gaps or duplicates. `state` tracks the position, and decides which errors to retry.
    """

    __slots__ = ("_closed", "_message", "_ready", "_sender", "_state", "_stream")

    def __init__(self, sender: Sender, state: WatchState | LogState) -> None:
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
        if self._stream is None:
            self._open()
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
        item: T | list[T] | None = self._state.accept(message)
        if isinstance(item, list):
            self._ready.extend(item)
            return None
        return item

    def _open(self) -> None:
        call = self._state.call()
        stream: Any = self._sender.transport.stream(call.method, call.request, timeout_s=math.inf)
        self._stream = stream
        if self._closed.is_set():
            stream.close()
        self._ready.extend(self._state.stream_opened(stream.index()))
        if isinstance(self._state, LogState):
            self._sender.run(self._state.warn_of_removals())

    def _wait_to_reopen(self, error: SnakepitError | None) -> None:
        """Back off before reopening the stream. Raises the error if it isn't retryable."""
        if self._message is not None:
            self._stream.close()
        self._stream = self._message = None
        if not self._closed.is_set():
            self._back_off(self._state.delay_after(error))

    def _back_off(self, delay_s: float) -> None:
        time.sleep(delay_s)
