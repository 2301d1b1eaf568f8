"""Calls to one node for asyncio. All tasks of an event loop share one connection."""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
import weakref
from collections.abc import Callable
from concurrent.futures import Future

from grpc import StatusCode

from snakepit._transport._channels import Tls
from snakepit._transport._histories import Histories
from snakepit._transport._http2 import failure, headers
from snakepit._transport._http2.call import SENDS_MAX, Call, encode_message
from snakepit._transport._http2.dialer import Dial, Dialer
from snakepit._transport._http2.failure import NotBegun
from snakepit._transport._http2.link import Link
from snakepit._transport._methods import HISTORY, A, Headers, Method, Q


class AsyncChannel:
    """The connection of the running event loop to one node. With `window_bytes`, it is for streams."""

    def __init__(
        self,
        target: str,
        tls: Tls | None,
        message_bytes_max: int,
        histories: Histories,
        window_bytes: int = 0,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self.dialer = Dialer(target, tls, message_bytes_max, window_bytes)
        self._histories = histories
        self._current: Driver | None = None
        # Also has connections that take no new calls, but still finish some.
        self._drivers: set[Driver] = set()
        # The attempt to connect, and a future for its problem, which is empty after a success.
        self._dialing: tuple[Dial, asyncio.Future[str]] | None = None
        self._closed = False
        # The loop refers to the connections, so they would outlive a client that nobody has closed.
        weakref.finalize(self, _close_later, self._loop, self._drivers).atexit = False

    async def call(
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
        if timeout_s is not None and not timeout_s > 0:
            raise failure.too_late()
        deadline = math.inf if timeout_s is None else time.monotonic() + timeout_s
        block = self.dialer.block(method.path, metadata)
        body = encode_message(request, self.dialer.message_bytes_max)
        for _ in range(SENDS_MAX):
            driver = await self.driver(deadline)
            call = Call(block, body, deadline, last_deadline, is_patient)
            call.waiter = self._loop.create_future()
            driver.add(call)
            try:
                await call.waiter
            except asyncio.CancelledError:
                driver.cancel(call)
                raise
            if not isinstance(call.failure, NotBegun):
                break
        if history := headers.find(call.headers, HISTORY):
            self._histories.read(history)
        return call.response(method.response)

    async def driver(self, deadline: float) -> Driver:
        """A connection that takes calls. Raises Failure."""
        driver = self._current
        return driver if driver is not None and driver.connection.is_open else await self._connect(deadline)

    def close(self) -> None:
        """Close the connections. Running calls fail. Only for the channel's own loop."""
        self._closed = True
        _close(self._drivers)

    def abandon(self) -> None:
        """The node is dead: end the calls that another node can take over. Safe to call from any thread."""
        for driver in self._drivers.copy():
            call_in_loop(self._loop, driver.abandon)

    async def _connect(self, deadline: float) -> Driver:
        if self._closed:
            raise failure.closed()
        if self._dialing is None:
            if self._current is not None:
                self._current.close_if_finished()
            dial = self.dialer.start()
            self._dialing = dial, self._loop.create_future()
            dial.result.add_done_callback(self._on_dialed)
        dial, problem = self._dialing
        # This does not cancel the future, for which other tasks may wait too.
        await asyncio.wait([problem], timeout=dial.wait_s(deadline))
        if self._closed:
            raise failure.closed()
        if not problem.done():
            raise dial.failure(deadline)
        if problem.result() or self._current is None:
            raise NotBegun(problem.result())
        return self._current

    def _on_dialed(self, done: Future[Link | str]) -> None:
        # If the loop is closed, nothing refers to the link any more, which closes it.
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._adopt, done.result())

    def _adopt(self, result: Link | str) -> None:
        dialing, self._dialing = self._dialing, None
        if isinstance(result, Link):
            if self._closed:
                result.close()
            else:
                self._current = Driver(self._loop, result, self._drivers)
        if dialing is not None:
            dialing[1].set_result(result if isinstance(result, str) else "")


class Driver:
    """Runs one link on an event loop. It is a member of `drivers` until it is closed."""

    def __init__(self, loop: asyncio.AbstractEventLoop, link: Link, drivers: set[Driver]) -> None:
        self.connection = link.connection
        self._loop = loop
        self._link = link
        self._drivers = drivers
        self._will_flush = False
        self._waits_for_room = False
        # One timer for the earliest time limit costs less than one for each call.
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = math.inf
        self.connection.on_done = _wake
        drivers.add(self)
        loop.add_reader(link.descriptor, self._step, link.receive)

    def add(self, call: Call) -> None:
        """Send a call. Calls that begin in the same turn of the loop are sent with one write."""
        self.connection.add(call)
        if call.is_done:
            return
        if self.connection.call_count == 1:
            self._flush()
        else:
            self._flush_soon()
        keepalive_at = self.connection.keepalive_at()
        if call.deadline < self._timer_at or keepalive_at < self._timer_at:
            self._check_at(min(call.deadline, keepalive_at))

    def cancel(self, call: Call) -> None:
        """End a call whose task was cancelled."""
        self.connection.cancel(call)
        self._flush_soon()

    def grant(self, call: Call, size: int) -> None:
        """Let the node send this many more bytes of a stream."""
        self.connection.grant(call, size)
        self._flush_soon()

    def abandon(self) -> None:
        """See `Connection.abandon`."""
        self._step(self.connection.abandon)

    def close_if_finished(self) -> None:
        """Close a connection that is broken, or that has no calls and takes none."""
        if self._link.problem or not (self.connection.is_open or self.connection.call_count):
            self.close()

    def close(self) -> None:
        """Close the connection. Its calls fail."""
        if self not in self._drivers:
            return
        self._drivers.remove(self)
        if not self._loop.is_closed():
            self._loop.remove_reader(self._link.descriptor)
            self._loop.remove_writer(self._link.descriptor)
            if self._timer is not None:
                self._timer.cancel()
            self._link.fail("the client was closed", StatusCode.CANCELLED)
        self._link.close()

    def _flush_soon(self) -> None:
        if not self._will_flush:
            self._will_flush = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._will_flush = False
        # The node may have died while the loop did not run. Then the new requests must stay unsent.
        self._step(self._link.drain)

    def _step(self, action: Callable[[], object]) -> None:
        """Do something with the link, and then send what it has for the node."""
        link = self._link
        try:
            action()
            link.send()
        except BaseException:
            # Ctrl-C can interrupt any line, so the state of the connection is not known.
            link.fail("the client was interrupted")
            self.close()
            raise
        if not self.connection.is_open:
            self.close_if_finished()
        if link.is_blocked != self._waits_for_room and not link.problem:
            self._waits_for_room = link.is_blocked
            if link.is_blocked:
                self._loop.add_writer(link.descriptor, self._step, link.send)
            else:
                self._loop.remove_writer(link.descriptor)

    def _check_at(self, when: float) -> None:
        if when < self._timer_at and not self._link.problem:
            if self._timer is not None:
                self._timer.cancel()
            self._timer_at = when
            self._timer = self._loop.call_later(when - time.monotonic(), self._step, self._check_time)

    def _check_time(self) -> None:
        self._timer_at = math.inf
        # If the loop was blocked, answers may have arrived in time.
        self._link.drain()
        self._check_at(self.connection.check_time(time.monotonic()))


def call_in_loop(loop: asyncio.AbstractEventLoop, function: Callable[[], object]) -> None:
    """Run a function on an event loop, from any thread. Does nothing if the loop is closed."""
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(function)


def _wake(call: Call) -> None:
    if not call.waiter.done():
        call.waiter.set_result(None)


def _close(drivers: set[Driver]) -> None:
    for driver in list(drivers):
        driver.close()


def _close_later(loop: asyncio.AbstractEventLoop, drivers: set[Driver]) -> None:
    """Close connections from any thread."""
    if drivers:
        try:
            loop.call_soon_threadsafe(_close, drivers)
        except RuntimeError:
            _close(drivers)
