"""The public classes for watches and log readers, which resume on another node after a failure."""

from __future__ import annotations

from typing import Self

from snakepit._client._aio_resumable_stream import AsyncResumableStream
from snakepit._client._ops.log import LogEvent, LogState
from snakepit._client._ops.watches import WatchState
from snakepit._client._resumable_stream import ResumableStream, T
from snakepit._client._sender import Sender
from snakepit._client._traces import short_traces
from snakepit._values._change import Update


@short_traces
class _BlockingStream(ResumableStream[T]):
    """Opens immediately, to see changes made before the first read. `close` interrupts a blocked `next`."""

    __slots__ = ()

    def __init__(self, sender: Sender, state: WatchState | LogState) -> None:
        super().__init__(sender, state)
        self._open()

    def __enter__(self) -> Self:
        return self

    def _back_off(self, delay_s: float) -> None:
        self._closed.wait(delay_s)


class Watch(_BlockingStream[Update]):
    """An iterator over variable updates. To resume it later, pass its `position` as `after` to a new watch.

    Raises SessionNotFoundError if the session is deleted or expires, and FellBehind if changes arrive faster
    than you read them. Both are in `snakepit.errors`.
    """

    __slots__ = ()


class Log(_BlockingStream[LogEvent]):
    """An iterator over the event log, in order.

    Notebooks preview the first events as a table, without consuming them.
    """

    __slots__ = ()

    def _repr_html_(self) -> str:
        from snakepit._client import _html

        with Log(self._sender, self._state.preview(_html.ROWS_MAX + 1)) as events:
            return _html.table(events)


class AsyncWatch(AsyncResumableStream[Update]):
    """An async iterator over variable updates. See `Watch`."""

    __slots__ = ()


class AsyncLog(AsyncResumableStream[LogEvent]):
    """An async iterator over the event log, in order."""

    __slots__ = ()
