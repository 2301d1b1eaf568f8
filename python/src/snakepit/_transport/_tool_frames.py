"""Small requests of tools to their node as plain frames, which cost much less than HTTP/2.

A frame has the sizes of its head and its body, and then both. The head has one line `name:value` for each
header, after a line with the path in a request. The body is that of gRPC. Only the response to a failed
request has a head. A connection carries one request at a time, and to close it cancels the request.
"""

from __future__ import annotations

import contextlib
import math
import os
import select
import socket
import struct
import threading
import time
import weakref
from typing import Final

from grpc import StatusCode

from snakepit._transport._http2 import failure
from snakepit._transport._http2.call import decode_message, encode_message, failure_of
from snakepit._transport._http2.channel import CONNECTIONS_MAX
from snakepit._transport._http2.failure import Failure
from snakepit._transport._methods import A, Headers, Method, Q

# The file names of a node's sockets for gRPC and for these frames.
_GRPC_SOCKET: Final = "/worker.sock"
_FRAMES_SOCKET: Final = "/tools.sock"
# Nodes close the connection after a larger request.
HEAD_BYTES_MAX: Final = 8 * 1024
BODY_BYTES_MAX: Final = 32 * 1024
_SIZES: Final = struct.Struct(">II")
_READ_BYTES: Final = 64 * 1024
# gRPC allows eight digits.
_TIMEOUT_MAX_S: Final = 99_999.0
# A program may have restored the default action of SIGPIPE, which ends it.
_SEND_FLAGS: Final = getattr(socket, "MSG_NOSIGNAL", 0) | getattr(socket, "MSG_DONTWAIT", 0)
# How long a read blocks. A `poll` before each read would cost a further thread switch.
_READ_TIMEOUT_S: Final = 1

_CHANNELS: Final[weakref.WeakSet[FrameChannel]] = weakref.WeakSet()


def beside(target: str, message_bytes_max: int) -> FrameChannel | None:
    """The channel for a target, if that is the socket of a node for its workers."""
    if not target.startswith("unix:") or not target.endswith(_GRPC_SOCKET):
        return None
    path = target.removeprefix("unix:").removesuffix(_GRPC_SOCKET) + _FRAMES_SOCKET
    return FrameChannel(path, message_bytes_max)


class _Link:
    """A socket for one thread at a time. Only its reads block."""

    __slots__ = ("closing", "poll", "read_timeout_s", "socket")

    def __init__(self, stream: socket.socket) -> None:
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("qq", _READ_TIMEOUT_S, 0))
        stream.setblocking(True)
        self.socket = stream
        # gevent keeps the descriptor non-blocking, and waits for it without the kernel's timeout.
        self.read_timeout_s = _READ_TIMEOUT_S if os.get_blocking(stream.fileno()) else math.inf
        self.poll = select.poll()
        self.poll.register(stream.fileno(), select.POLLIN)
        self.closing = threading.RLock()


class FrameChannel:
    """The connections to one node. Safe to share between threads.

    Whoever removes a link from `_idle` owns it.
    """

    def __init__(self, path: str, message_bytes_max: int) -> None:
        self._path = path
        self._message_bytes_max = message_bytes_max
        self._links: set[_Link] = set()
        self._idle: list[_Link] = []
        self._is_offered = True
        self._closed = False
        weakref.finalize(self, _close_sockets, self._links).atexit = False
        _CHANNELS.add(self)

    def call(
        self,
        method: Method[Q, A],
        request: Q,
        timeout_s: float | None,
        headers: Headers,
        last_deadline: float,
    ) -> A | None:
        """Send a request and wait for its response. Raises Failure.

        Returns None if the request has had no effect, and needs HTTP/2. A response that has begun has time
        until `last_deadline`.
        """
        # Only these requests are repeated after a short time, so they need no pings to find a frozen node.
        is_short = method.deduplicated and timeout_s is not None and 0 < timeout_s < _TIMEOUT_MAX_S
        if timeout_s is None or not is_short or not self._is_offered:
            return None
        try:
            lines = "\n".join(map(":".join, headers))  # type: ignore[arg-type]
        except TypeError:
            # A header is binary.
            return None
        deadline = time.monotonic() + timeout_s
        head = f"{method.path}\n{lines}\ngrpc-timeout:{math.ceil(timeout_s * 1000)}m".encode()
        body = encode_message(request, self._message_bytes_max)
        if len(head) > HEAD_BYTES_MAX or len(body) > BODY_BYTES_MAX:
            return None
        try:
            link: _Link | None = self._idle.pop()
        except IndexError:
            link = None
        if link is None and (link := self._connect()) is None:
            return None
        try:
            response = self._exchange(
                link, _SIZES.pack(len(head), len(body)) + head + body, deadline, last_deadline
            )
        except BaseException:
            # Ctrl-C can interrupt any line, so the state of the connection is not known.
            self._discard(link)
            raise
        if response is None:
            self._discard(link)
            return None
        self._idle.append(link)
        if self._closed:
            self.close()
        head, body = response
        if head:
            pairs = (line.partition(":") for line in head.decode(errors="replace").split("\n"))
            raise failure_of(tuple((name, value) for name, _, value in pairs), deadline)
        return decode_message(body, method.response, self._message_bytes_max)

    def close(self) -> None:
        """Close all connections. Running calls fail."""
        self._closed = True
        self._is_offered = False
        for link in self._links.copy():
            with link.closing, contextlib.suppress(OSError):
                link.socket.shutdown(socket.SHUT_RDWR)
        with contextlib.suppress(IndexError):
            while True:
                self._discard(self._idle.pop())

    def _connect(self) -> _Link | None:
        if len(self._links) >= CONNECTIONS_MAX:
            return None
        try:
            with contextlib.ExitStack() as cleanup:
                stream = cleanup.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
                # A Unix socket connects at once, or fails because the node's queue is full.
                stream.setblocking(False)
                stream.connect(self._path)
                link = _Link(stream)
                cleanup.pop_all()
        except (FileNotFoundError, ConnectionRefusedError):
            # The node has stopped.
            self._is_offered = False
            return None
        except OSError:
            return None
        self._links.add(link)
        if self._closed:
            self._discard(link)
            return None
        return link

    def _exchange(
        self, link: _Link, frame: bytes, deadline: float, last_deadline: float
    ) -> tuple[bytes, bytes] | None:
        """The head and the body of the response. None if the node cannot have got the whole frame."""
        try:
            if link.socket.send(frame, _SEND_FLAGS) < len(frame):
                return None
        except OSError:
            return None
        data = self._receive(link, deadline)
        while len(data) < _SIZES.size:
            data += self._receive(link, deadline)
        head_bytes, body_bytes = _SIZES.unpack_from(data)
        body_start = _SIZES.size + head_bytes
        if (missing := body_start + body_bytes - len(data)) > 0:
            parts = [data]
            while missing > 0:
                parts.append(self._receive(link, max(deadline, last_deadline)))
                missing -= len(parts[-1])
            data = b"".join(parts)
        return data[_SIZES.size : body_start], data[body_start:]

    def _receive(self, link: _Link, deadline: float) -> bytes:
        while (left_s := deadline - time.monotonic()) > link.read_timeout_s or link.poll.poll(
            math.ceil(min(max(0.0, left_s), _TIMEOUT_MAX_S) * 1000)
        ):
            try:
                if data := link.socket.recv(_READ_BYTES):
                    return data
                reason = "closed by the peer"
            except BlockingIOError:
                continue
            except OSError as error:
                reason = error.strerror or str(error)
            if self._closed:
                raise failure.closed()
            raise Failure(StatusCode.UNAVAILABLE, f"the connection to unix:{self._path} has ended: {reason}")
        raise failure.too_late()

    def _discard(self, link: _Link) -> None:
        self._links.discard(link)
        with link.closing:
            link.socket.close()


def _close_sockets(links: set[_Link]) -> None:
    while links:
        links.pop().socket.close()


def _reset_in_child() -> None:
    """A forked child must not read its parent's responses. Closing its copy of a socket sends nothing."""
    for channel in list(_CHANNELS):
        channel._idle.clear()
        _close_sockets(channel._links)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_in_child)
