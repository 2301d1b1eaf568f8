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
import traceback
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


def hang_up(reader: threading.Thread, module: str = "") -> None:
    """End the stream that a thread is reading now, and any other request that it makes inside `module`."""
    top = sys._current_frames().get(reader.ident or 0)
    # A new thread can have the id of one that has exited.
    frames = [it for it, _ in traceback.walk_stack(top)] if top and reader.is_alive() else []
    is_inside = any(it.f_globals.get("__name__") == module for it in frames)
    for frame in frames:
        if frame.f_code.co_qualname == "Response.iter_raw":
            _end_stream(frame.f_locals.get("self"))
        elif is_inside and frame.f_code.co_qualname.startswith("HTTP11Connection._"):
            _end_request(frame.f_locals.get("self"), frame.f_locals.get("request"))


def watch(reader: threading.Thread, module: str = "", has_ended: Callable[[], bool] = lambda: False) -> None:
    """Keep hanging up until a thread exits. It may still be connecting, and no callback reports that."""
    while reader.is_alive() and not has_ended():
        hang_up(reader, module)
        reader.join(_POLL_S)


def hang_up_on_stop(request: StopRequest, module: str) -> Callable[[], None]:
    """After a stop, end this thread's requests as `hang_up` does, until you call the returned function."""
    reader, has_ended = threading.current_thread(), threading.Event()

    def listener() -> None:
        _threads.start("closer", watch, reader, module, has_ended.is_set)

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


def _end_stream(response: Any) -> None:
    # Not every transport has a socket.
    with contextlib.suppress(Exception):
        # Other requests use the connection of a closed response, and share that of HTTP/2.
        if _is_stream(response) and response.http_version.startswith("HTTP/1") and not response.is_closed:
            _shut_down(response.extensions["network_stream"])


def _end_request(connection: Any, request: Any) -> None:
    """A provider's client would send the request again after a connection error, so replace that error."""

    def trace(event: str, _: object) -> None:
        if event == "http11.response_closed.complete" and isinstance(sys.exception(), Exception):
            raise Abandoned

    with contextlib.suppress(Exception):
        request.extensions["trace"] = trace
        _shut_down(connection._network_stream)


def _shut_down(stream: Any) -> None:
    # The method of a TLS socket would drop the state that the reader is using.
    socket.socket.shutdown(stream.get_extra_info("socket"), socket.SHUT_RDWR)
