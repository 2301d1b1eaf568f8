"""Blocking calls to one node. Each call borrows a connection, and its own thread writes and reads."""

from __future__ import annotations

import contextlib
import functools
import math
import os
import time
import weakref
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from typing import Final

from grpc import StatusCode

from snakepit._transport._channels import Tls
from snakepit._transport._histories import Histories
from snakepit._transport._http2 import failure, headers
from snakepit._transport._http2.call import SENDS_MAX, Call, encode_message
from snakepit._transport._http2.dialer import Dialer, start_thread
from snakepit._transport._http2.failure import NotBegun
from snakepit._transport._http2.link import Link
from snakepit._transport._methods import HISTORY, A, Headers, Method, Q

# Nodes limit their connections, so a program with many threads must not have one for each.
CONNECTIONS_MAX: Final = 32
_IDLE_MAX_S: Final = 60.0
_WATCH_INTERVAL_S: Final = 0.25

_CHANNELS: Final[weakref.WeakSet[Channel]] = weakref.WeakSet()


class Channel:
    """The connections to one node. Safe to share between threads. With `window_bytes`, it is for streams.

    It has no lock, so a signal handler or a forked child cannot wait for one. Whoever removes a link from
    `_idle` owns it.
    """

    def __init__(
        self,
        target: str,
        tls: Tls | None,
        message_bytes_max: int,
        histories: Histories,
        window_bytes: int = 0,
    ) -> None:
        self.dialer = Dialer(target, tls, message_bytes_max, window_bytes)
        self._histories = histories
        self._idle: list[Link] = []
        self._running: dict[Call, Link | None] = {}
        # For each running stream: the function that answers pings while its reader is busy.
        self._streams: dict[Call, Callable[[], object]] = {}
        self._is_watched = False
        self._closed = False
        _CHANNELS.add(self)

    @property
    def is_full(self) -> bool:
        """Whether a further call would need too many connections."""
        return len(self._running) >= CONNECTIONS_MAX

    def call(
        self,
        method: Method[Q, A],
        request: Q,
        timeout_s: float | None,
        metadata: Headers,
        *,
        last_deadline: float,
        is_patient: bool,
    ) -> A:
        """Send a request and wait for its response. Raises Failure."""
        call = self.prepare(
            method, request, timeout_s, metadata, last_deadline=last_deadline, is_patient=is_patient
        )
        self.run((call,))
        for _ in range(SENDS_MAX - 1):
            if not isinstance(call.failure, NotBegun):
                break
            call = Call(call.block, call.body, call.deadline, last_deadline, is_patient)
            self.run((call,))
        return self.response(call, method)

    def prepare(
        self,
        method: Method[Q, A],
        request: Q,
        timeout_s: float | None,
        metadata: Headers,
        *,
        last_deadline: float,
        is_patient: bool,
    ) -> Call:
        """Encode a request. Raises Failure if it is too large."""
        deadline = math.inf if timeout_s is None else time.monotonic() + timeout_s
        body = encode_message(request, self.dialer.message_bytes_max)
        return Call(self.dialer.block(method.path, metadata), body, deadline, last_deadline, is_patient)

    def run(self, calls: Sequence[Call]) -> None:
        """Send calls on one connection, and wait until all are done. Raises Failure if there is none."""
        first = calls[0]
        try:
            self._running[first] = None
            link = self._running[first] = self._borrow(first.deadline)
            self._exchange(link, calls)
            self.release(link, calls)
        finally:
            self._running.pop(first, None)

    def response(self, call: Call, method: Method[Q, A]) -> A:
        """The response of a call that is done. Raises Failure."""
        self.check_failure(call)
        if history := headers.find(call.headers, HISTORY):
            self._histories.read(history)
        return call.response(method.response)

    def close(self) -> None:
        """Close all connections. Running calls fail."""
        self._closed = True
        for link in self._running.copy().values():
            if link is not None:
                link.interrupt()
        while link := self._take_idle():
            link.close()

    def abandon(self) -> None:
        """The node is dead: end the calls that another node can take over, and close idle connections."""
        for call, link in self._running.copy().items():
            if link is not None and not call.is_patient:
                link.interrupt()
        while link := self._take_idle():
            link.close()

    def borrow(self, call: Call, serve: Callable[[], object]) -> Link:
        """Add a stream's call to a connection of its own. `serve` is called regularly until `release`."""
        link = self._running[call] = self._borrow(call.deadline)
        self._streams[call] = serve
        link.connection.add(call)
        if self._closed:
            link.fail("the client was closed")
        self._start_watching()
        return link

    def release(self, link: Link, calls: Sequence[Call]) -> None:
        """Take back the connection of calls that are done."""
        self._running.pop(calls[0], None)
        self._streams.pop(calls[0], None)
        for call in calls:
            if call.failure is not None:
                # The node may be frozen. A new connection finds this out before it sends a request.
                link.close()
                return
        link.used_at = time.monotonic()
        self._give_back(link)

    def check_failure(self, call: Call) -> None:
        """Raise Failure if a call has lost its connection because the channel was closed."""
        if call.failure is not None and call.failure.code() is StatusCode.UNAVAILABLE:
            self._check_open()

    def _exchange(self, link: Link, calls: Sequence[Call]) -> None:
        connection = link.connection
        try:
            self._check_open()
            for call in calls:
                connection.add(call)
            link.send()
            for call in calls:
                while not call.is_done:
                    link.wait(min(call.deadline, connection.keepalive_at()) - time.monotonic())
                    if not call.is_done:
                        connection.check_time(time.monotonic())
                    link.send()
        except BaseException:
            # Ctrl-C can interrupt any line, so the state of the connection is not known.
            link.close()
            raise

    def _check_open(self) -> None:
        if self._closed:
            raise failure.closed()

    def _borrow(self, deadline: float) -> Link:
        if not time.monotonic() < deadline:
            raise failure.too_late()
        while link := self._take_idle():
            link.drain()
            if link.connection.is_open:
                return link
            link.close()
        dial = self.dialer.start()
        if not wait([dial.result], dial.wait_s(deadline)).done:
            dial.result.add_done_callback(self._adopt)
            raise dial.failure(deadline)
        result = dial.result.result()
        if isinstance(result, str):
            raise NotBegun(result)
        return result

    def _take_idle(self) -> Link | None:
        try:
            return self._idle.pop()
        except IndexError:
            return None

    def _adopt(self, done: Future[Link | str]) -> None:
        """Keep a connection that came too late for its request."""
        if isinstance(link := done.result(), Link):
            self._give_back(link)

    def _give_back(self, link: Link) -> None:
        if not link.connection.is_open:
            link.close()
            return
        self._idle.append(link)
        if self._closed:
            self.close()
        else:
            self._start_watching()

    def _start_watching(self) -> None:
        if not self._is_watched:
            self._is_watched = True
            start_thread(functools.partial(_watch, weakref.ref(self)), "snakepit-idle")

    def _serve_idle(self) -> bool:
        """Answer pings on unattended connections, and close old ones. Returns whether to continue."""
        for serve in self._streams.copy().values():
            serve()
        now = time.monotonic()
        for link in self._idle.copy():
            if now - link.used_at < _WATCH_INTERVAL_S:
                continue
            with contextlib.suppress(ValueError):
                self._idle.remove(link)
                link.drain()
                link.send()
                if link.connection.is_open and now - link.used_at < _IDLE_MAX_S:
                    # Calls take links from the end, so that those which are not needed grow old.
                    self._idle.insert(0, link)
                else:
                    link.close()
        if self._closed:
            self.close()
        if self._idle or self._running:
            return True
        self._is_watched = False
        # A link may have returned since the check, or a stream may have begun.
        if self._idle or self._streams:
            self._start_watching()
        return False


def _watch(reference: weakref.ref[Channel]) -> None:
    """Serve idle connections. A node that shuts down sends a ping on each, and waits for the answers."""
    while True:
        time.sleep(_WATCH_INTERVAL_S)
        channel = reference()
        if channel is None or not channel._serve_idle():
            return
        del channel


def _reset_in_child() -> None:
    """A forked child has none of the other threads."""
    for channel in list(_CHANNELS):
        channel._running.clear()
        channel._streams.clear()
        channel._is_watched = False


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_in_child)
