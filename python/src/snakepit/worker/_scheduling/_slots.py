"""Runs sync tools on threads, which take calls from one queue without using an event loop."""

from __future__ import annotations

import functools
import time
from collections.abc import Callable, Mapping, Sequence
from enum import Enum
from queue import Empty, SimpleQueue
from typing import Final, Protocol

from snakepit import _threads
from snakepit._proto.worker_v1_pb2 import Result
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._runtime._main_thread import MainThread, restore_current_loop
from snakepit.worker._scheduling._shared_slots import SharedSlots
from snakepit.worker._scheduling._shared_thread import SharedThread
from snakepit.worker._scheduling._work_queue import WorkQueue
from snakepit.worker._wire._outbox import BATCH_MAX, Outbox

# A tool that usually takes less time may run before earlier results are sent. This includes atomic tools that
# use a few variables, on a slow machine.
QUICK_NS: Final = 400_000
_SLOW_NS: Final = 1_000_000
# How long a result may wait for those of later calls.
_UNSENT_NS_MAX: Final = 4_000_000
_TOOLS_MAX: Final = 1024


class Signal(Enum):
    """What a slot thread can get in place of a call."""

    LOOK_AGAIN = 0
    EXIT = 1


class Shortcut(Protocol):
    """Lets slots bypass the connection's loop. `_inline` implements it, and has the rules."""

    thread_owns_socket: bool

    def read(self, typical_ns: Mapping[str, int]) -> Invocation | None:
        """Wait on the socket. A call that it returns is already claimed."""

    def write(self) -> bool:
        """Send the waiting results. Returns False if the loop must send them."""

    def record(self, invocation: Invocation, duration_ns: int) -> None:
        """Note that a call has run."""


class Slots:
    """Threads that run calls. `put` and `close` can be called from any thread.

    Waking the event loop costs more than a quick call. So if the next call in the queue is of a tool that is
    known to be quick, results are sent together. If the tool takes longer than expected, the dispatcher's
    sweep sends them. With `main`, the only thread is the process's main thread. If `take_next_link` returns a
    call, the thread that has run its predecessor runs it next. Calls that already wait come first.
    """

    def __init__(
        self,
        names: Sequence[str],
        outbox: Outbox,
        *,
        claim: Callable[[Invocation], bool],
        run: Callable[[Invocation], Result],
        take_next_link: Callable[[Invocation], Invocation | None] | None = None,
        shared_slots: SharedSlots | None = None,
        shortcut: Shortcut | None = None,
        main: MainThread | None = None,
        thread: SharedThread | None = None,
    ) -> None:
        self._outbox = outbox
        self._claim = claim
        self._run = run
        self._take_next_link = take_next_link
        self._shared_slots = shared_slots
        self._shortcut = shortcut
        self._main = main
        self._count = len(names)
        # Whether the last call was far from quick.
        self.is_slow = False
        self._queue: SimpleQueue[Invocation | Signal] | WorkQueue[Invocation | Signal]
        self._get: Callable[[], Invocation | Signal]
        if main is not None:
            # Unlike `WorkQueue`, it stays intact if a signal handler raises an exception.
            self._queue = SimpleQueue()
            self._get = functools.partial(main.get, self._queue)
            main.submit(lambda: _threads.supervise(self._serve))
        else:
            self._queue = WorkQueue()
            self._get = self._queue.get
            for name in names:
                (thread.submit if thread else _threads.start)(name, self._serve)

    def put(self, invocation: Invocation | Signal) -> None:
        """Run a call when a thread is free."""
        self._queue.put(invocation)
        if self._main is not None:
            self._main.wake()

    def close(self) -> None:
        """End each thread after the calls that are already in the queue."""
        for _ in range(self._count):
            self._queue.put(Signal.EXIT)
        if self._main is not None:
            self._main.wake()

    def _serve(self) -> None:
        """Run calls until the end is requested."""
        typical_ns_by_tool: dict[str, int] = {}
        unsent = unsent_since_ns = 0
        next_link: Invocation | None = None
        while True:
            invocation = next_link or self._poll()
            is_claimed = False
            next_link = None
            if invocation is None:
                if unsent:
                    self._flush()
                    unsent = 0
                invocation, is_claimed = self._wait(typical_ns_by_tool)
            if invocation is Signal.EXIT:
                self._outbox.wake()
                return
            if invocation is Signal.LOOK_AGAIN:
                continue
            if self._shared_slots is not None and not self._shared_slots.try_acquire():
                self._outbox.wake()
                unsent = 0
                self._shared_slots.acquire()
            if not is_claimed and not self._claim(invocation):
                self._release_slot()
                continue
            if self._main is not None:
                restore_current_loop()
            tool = invocation.call.tool
            typical_ns = typical_ns_by_tool.get(tool, _SLOW_NS)
            start_ns = time.perf_counter_ns()
            if unsent and (
                unsent >= BATCH_MAX or typical_ns > QUICK_NS or start_ns - unsent_since_ns > _UNSENT_NS_MAX
            ):
                self._flush()
                unsent, start_ns = 0, time.perf_counter_ns()
            next_link = self._finish(invocation, self._run(invocation))
            duration_ns = time.perf_counter_ns() - start_ns
            self._release_slot()
            if not unsent:
                unsent_since_ns = start_ns + duration_ns
            unsent += 1
            # Increase the value slowly, because a measurement can include time spent waiting for the
            # interpreter.
            typical_ns_by_tool[tool] = min(typical_ns + typical_ns // 4, duration_ns)
            self.is_slow = duration_ns > _SLOW_NS
            if len(typical_ns_by_tool) > _TOOLS_MAX:
                typical_ns_by_tool.clear()
            if self._shortcut is not None:
                self._shortcut.record(invocation, duration_ns)

    def _finish(self, invocation: Invocation, result: Result) -> Invocation | None:
        """Enqueue a result. Returns the next link of its chain, if this thread must run it."""
        # This comes first: once the loop has the result, it gives the next link to any thread.
        next_link = None
        if self._take_next_link and invocation.call.chain and self._queue.empty():
            next_link = self._take_next_link(invocation)
        self._outbox.enqueue(result)
        return next_link

    def _poll(self) -> Invocation | Signal | None:
        """The next item of the queue, without waiting.

        The caller must not wait within `except Empty`, because async tools may run in the meantime.
        """
        try:
            return self._queue.get_nowait()
        except Empty:
            return None

    def _wait(self, typical_ns_by_tool: Mapping[str, int]) -> tuple[Invocation | Signal, bool]:
        """Wait for a call from the queue or the socket. Also returns whether it is already claimed."""
        # In this order, because the loop may queue a call just before it hands the socket over.
        if self._shortcut is not None and self._shortcut.thread_owns_socket and self._queue.empty():
            return self._shortcut.read(typical_ns_by_tool) or Signal.LOOK_AGAIN, True
        return self._get(), False

    def _flush(self) -> None:
        """Send the waiting results."""
        if self._shortcut is None or not self._shortcut.write():
            self._outbox.wake()

    def _release_slot(self) -> None:
        if self._shared_slots is not None:
            self._shared_slots.release()
