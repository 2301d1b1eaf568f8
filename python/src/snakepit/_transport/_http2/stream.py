"""A blocking call with many responses. It has the methods of grpcio's call that `Stream` uses."""

from __future__ import annotations

import math
import threading
import time
from typing import Any

from snakepit._transport._http2 import failure, headers
from snakepit._transport._http2.call import SENDS_MAX, Call, encode_message
from snakepit._transport._http2.channel import Channel
from snakepit._transport._http2.failure import Failure, NotBegun
from snakepit._transport._http2.link import Link
from snakepit._transport._methods import HISTORY, Headers, Metadata, Method


class StreamCall:
    """Sends its request when it is first used. `channel` must have been opened with `WINDOW_BYTES`.

    The reader's own thread reads the socket. While the reader is busy, the channel's thread answers pings.
    """

    def __init__(
        self,
        channel: Channel,
        method: Method[Any, Any],
        request: Any,
        timeout: float | None,
        metadata: Headers,
    ) -> None:
        self._channel = channel
        self._kind = method.response
        self._bytes_max = channel.dialer.message_bytes_max
        self._deadline = math.inf if timeout is None else time.monotonic() + timeout
        self._request = method.path, metadata, request
        self._sends = 0
        self._data = bytearray()
        self._call: Call | None = None
        # The response or the Failure that came while waiting for the headers.
        self._early: Any = None
        # Borrowed until the call is done.
        self._link: Link | None = None
        # Held by the thread that uses the link. Only readers wait for it, so finalizers can cancel.
        self._lock = threading.Lock()
        self._is_cancelled = False
        self._is_interrupted = False

    def __next__(self) -> Any:
        """The next response. Raises Failure. Ctrl-C or a timeout of gevent only ends the wait for it."""
        with self._lock:
            response, self._early = self._early, None
            if isinstance(response, Failure):
                raise response
            while response is None and (response := self._read()) is None:
                if not self._wait():
                    raise StopIteration
            return response

    def initial_metadata(self) -> Metadata:
        """Wait for the headers, and return the only one that matters for these streams."""
        with self._lock:
            try:
                while self._early is None and not (self._call and self._call.headers):
                    self._early = self._read()
                    if self._call and not self._call.headers and not self._wait():
                        break
            except Failure as error:
                self._early = error
        return () if self._call is None else headers.find(self._call.headers, HISTORY)

    def cancel(self) -> None:
        """End the call, from any thread. Reads fail from now on."""
        self._is_cancelled = True
        if not self._serve():
            self._is_interrupted = True
            if (link := self._link) is not None:
                link.interrupt()

    def _read(self) -> Any:
        """The next response; None if it hasn't arrived, or if the call has succeeded."""
        try:
            while not self._is_cancelled:
                call = self._call or self._send()
                if (
                    self._data
                    and (message := call.take_message(self._data, self._kind, self._bytes_max)) is not None
                ):
                    return message
                self._exchange()
                if call.parts:
                    if (size := call.move_parts(self._data)) and self._link is not None:
                        self._link.connection.grant(call, size)
                elif self._link is not None:
                    return None
                elif isinstance(call.failure, NotBegun) and self._sends < SENDS_MAX:
                    self._call = None
                elif not self._is_cancelled:
                    self._channel.check_failure(call)
                    call.check_end(self._data)
                    return None
            raise failure.cancelled()
        except BaseException:
            # After Ctrl-C on an arbitrary line, responses could be lost or repeated.
            self._is_cancelled = True
            self._exchange()
            raise

    def _wait(self) -> bool:
        """Wait for the socket or the next time limit. Returns False if the call is done."""
        if (link := self._link) is None or self._call is None:
            return False
        link.poll(min(self._call.deadline, link.connection.keepalive_at()) - time.monotonic())
        return True

    def _send(self) -> Call:
        path, metadata, request = self._request
        body = encode_message(request, self._bytes_max)
        call = self._call = Call(self._channel.dialer.block(path, metadata), body, self._deadline)
        self._sends += 1
        self._link = self._channel.borrow(call, self._serve)
        return call

    def _serve(self) -> bool:
        """Exchange bytes with the node. Returns False if another thread is using the link."""
        if not self._lock.acquire(blocking=False):
            return False
        try:
            self._exchange()
        finally:
            self._lock.release()
        return True

    def _exchange(self) -> None:
        """Read and write without waiting, and give the link back once the call is done."""
        call, link = self._call, self._link
        if call is None or link is None:
            return
        try:
            if self._is_cancelled:
                link.connection.cancel(call)
            elif link.problem:
                # This is a forked child.
                link.fail(link.problem)
            else:
                link.drain()
                link.connection.check_time(time.monotonic())
            link.send()
        except BaseException:
            # Ctrl-C can interrupt any line, so the state of the connection is not known.
            self._is_cancelled = self._is_interrupted = True
            raise
        finally:
            if call.is_done or self._is_interrupted:
                self._link = None
                # `cancel` may still be about to shut the socket down.
                if self._is_interrupted:
                    link.close()
                self._channel.release(link, (call,))
