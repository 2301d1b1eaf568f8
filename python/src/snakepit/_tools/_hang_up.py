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
from types import GeneratorType
from typing import Any, Final

# Any other request may have side effects, so it runs to its end.
_STREAM_TYPES: Final = ("text/event-stream", "application/x-ndjson")
_POLL_S: Final = 0.1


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
