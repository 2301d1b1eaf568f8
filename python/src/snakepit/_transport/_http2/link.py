"""Moves bytes between a socket that never blocks and the state of its connection."""

from __future__ import annotations

import contextlib
import math
import os
import select
import socket
import ssl
import threading
import time
import weakref
from typing import Final

from grpc import StatusCode

from snakepit._transport._http2.connection import Connection
from snakepit._transport._http2.frames import ProtocolError

# More than a TLS record. So no decrypted bytes stay behind, which `poll` would not report.
_READ_BYTES: Final = 64 * 1024
# Limits the time for which one busy connection can occupy an event loop.
_READS_MAX: Final = 16
_NOT_NOW: Final = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)

_LINKS: Final[weakref.WeakSet[Link]] = weakref.WeakSet()


class Link:
    """A connection with its socket, for one thread at a time. Errors of the socket end the calls."""

    def __init__(self, stream: socket.socket, connection: Connection) -> None:
        stream.setblocking(False)
        self.connection = connection
        self.descriptor = stream.fileno()
        # Why the link cannot be used any more; empty while it can.
        self.problem = ""
        self.used_at = time.monotonic()
        self._socket = stream
        # A program may have restored the default action of SIGPIPE, which ends it.
        self._flags = 0 if isinstance(stream, ssl.SSLSocket) else getattr(socket, "MSG_NOSIGNAL", 0)
        self._unsent: bytes | memoryview = b""
        self._poll = select.poll()
        self._closing = threading.RLock()
        weakref.finalize(self, stream.close).atexit = False
        _LINKS.add(self)

    @property
    def is_blocked(self) -> bool:
        """Whether output waits for room in the socket."""
        return bool(self._unsent) and not self.problem

    def wait(self, timeout_s: float) -> None:
        """Wait until bytes arrive, and read them. Also returns when blocked output can continue."""
        if self.poll(timeout_s):
            self.receive()

    def poll(self, timeout_s: float) -> bool:
        """`wait` without the read. Returns False after the timeout."""
        self._poll.register(
            self.descriptor, select.POLLIN | select.POLLOUT if self._unsent else select.POLLIN
        )
        return bool(self._poll.poll(max(0, math.ceil(timeout_s * 1000))))

    def receive(self) -> bool:
        """Read once. Returns whether there may be more."""
        if self.problem:
            return False
        try:
            if data := self._socket.recv(_READ_BYTES):
                self.connection.receive(data, time.monotonic())
                return True
            self.fail("closed by the peer")
        except _NOT_NOW:
            pass
        except (OSError, ProtocolError) as error:
            self._fail_with(error)
        return False

    def drain(self) -> None:
        """Read what has arrived. Before a request, this shows whether the connection has ended meanwhile."""
        for _ in range(_READS_MAX):
            if not self.receive():
                return

    def send(self) -> None:
        """Write as much as the socket and the windows allow."""
        while not self.problem and (data := self._unsent or self.connection.output(time.monotonic())):
            try:
                size = self._socket.send(data, self._flags)
            except _NOT_NOW:
                size = 0
            except OSError as error:
                # The peer may have answered or refused requests before it closed the connection.
                self.drain()
                self._fail_with(error)
                return
            if not size:
                # The TLS socket of gevent returns 0 instead of raising an exception.
                self._unsent = data
                return
            if self._unsent:
                # On a slow network, a ping waits behind the request. Room in the socket shows progress too.
                self.connection.hear(time.monotonic())
            self._unsent = memoryview(data)[size:] if size < len(data) else b""

    def fail(self, reason: str, code: StatusCode = StatusCode.UNAVAILABLE) -> None:
        """End all calls. The owner must still call `close`."""
        self.problem = self.problem or reason
        self.connection.fail(self.problem, code)

    def interrupt(self) -> None:
        """Wake the thread that uses the link, from another thread."""
        with self._closing, contextlib.suppress(OSError):
            # The method of a TLS socket would first switch encryption off, while the other thread may write.
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the socket. The node cancels the calls that still run on it."""
        self.problem = self.problem or "it was closed"
        self.connection.is_open = False
        with self._closing:
            self._socket.close()

    def _fail_with(self, error: Exception) -> None:
        self.fail(getattr(error, "strerror", None) or str(error))


def _close_in_child() -> None:
    """A forked child must not read its parent's responses. Closing its copy of a socket sends nothing."""
    for link in list(_LINKS):
        # A thread of the parent may have held the lock.
        link._closing = threading.RLock()
        link.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_in_child)
