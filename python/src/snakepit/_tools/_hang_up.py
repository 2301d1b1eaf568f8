"""Disconnects from a model provider whose stream an abandoned thread is reading.

Closing a socket neither wakes a thread that is blocked on it nor tells the peer, which goes on generating.
Shutting it down does both. The response may be hidden in any generator, so we find it on the thread's stack.
"""

from __future__ import annotations

import contextlib
import gc
import inspect
import socket
import sys
import threading
from collections.abc import Callable
from contextvars import ContextVar
from types import GeneratorType
from typing import Any, Final

from snakepit import _threads
from snakepit._running import StopRequest

# Any other request may have side effects, so it runs to its end.
_STREAM_TYPES: Final = ("text/event-stream", "application/x-ndjson")
_POLL_S: Final = 0.1

# Set while `until_stopped` waits for an item. A framework's threads inherit it.
stop_scope: Final[ContextVar[StopRequest | None]] = ContextVar("snakepit_stop_scope", default=None)


class Abandoned(BaseException):
    """Unwinds code in a `stop_scope` after the stop. It is no `Exception`, so that nothing retries it."""


def hang_up(reader: threading.Thread) -> None:
    """End the stream that a thread is reading now."""
    frame = sys._current_frames().get(reader.ident or 0)
    # A new thread can have the id of one that has exited.
    while frame is not None and reader.is_alive():
        if frame.f_code.co_qualname == "Response.iter_raw":
            _shut_down(frame.f_locals.get("self"))
        frame = frame.f_back


def watch(reader: threading.Thread) -> None:
    """Keep hanging up until a thread exits. It may still be waiting for the headers of its stream."""
    while reader.is_alive():
        hang_up(reader)
        reader.join(_POLL_S)


def hang_up_on_stop(request: StopRequest) -> Callable[[], None]:
    """End the streams that this thread reads after a stop, until you call the returned function."""
    reader, has_ended = threading.current_thread(), threading.Event()

    def keep_hanging_up() -> None:
        while not has_ended.is_set() and reader.is_alive():
            hang_up(reader)
            has_ended.wait(_POLL_S)

    def listener() -> None:
        _threads.start("closer", keep_hanging_up)

    def end() -> None:
        has_ended.set()
        request.listeners.remove(listener)

    request.listeners.append(listener)
    if request.is_set:
        listener()
    return end


def streams_in(value: Any) -> list[Any]:
    """The SDK streams that a value is, or that a suspended generator is iterating over.

    Closing the generator leaves them open until the garbage collector finds their reference cycles.
    """
    streams = []
    seen: set[int] = set()
    candidates = [value]
    while candidates:
        candidate = candidates.pop()
        if type(candidate) is GeneratorType and id(candidate) not in seen:
            seen.add(id(candidate))
            candidates += gc.get_referents(candidate)
        with contextlib.suppress(Exception):
            if _is_stream(inspect.getattr_static(candidate, "response")):
                streams.append(candidate)
    return streams


def _is_stream(response: Any) -> bool:
    return bool(response.headers.get("content-type", "").startswith(_STREAM_TYPES))


def _shut_down(response: Any) -> None:
    # Not every transport has a socket.
    with contextlib.suppress(Exception):
        # Other requests use the connection of a closed response, and share that of HTTP/2.
        if _is_stream(response) and response.http_version.startswith("HTTP/1") and not response.is_closed:
            connection = response.extensions["network_stream"].get_extra_info("socket")
            # The method of a TLS socket would drop the state that the reader is using.
            socket.socket.shutdown(connection, socket.SHUT_RDWR)
