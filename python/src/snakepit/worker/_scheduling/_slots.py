"""Runs sync tools on threads, which take calls from one queue without using an event loop."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping, Sequence
from enum import Enum
from queue import Empty, SimpleQueue
from typing import Final

from snakepit._proto.worker_v1_pb2 import Result
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._runtime import _failure, _life
from snakepit.worker._runtime._main_thread import MainThread, restore_current_loop
from snakepit.worker._scheduling._call_context import CallContexts
from snakepit.worker._scheduling._inline import InlineReader
from snakepit.worker._scheduling._shared_slots import SharedSlots
from snakepit.worker._wire._outbox import BATCH_MAX, Outbox

# A tool that usually takes less time may run before earlier results are sent. This includes atomic tools that
# use a few variables, on a slow machine.
QUICK_NS: Final = 400_000
_SLOW_NS: Final = 1_000_000
# How long a result may wait for those of later calls.
_UNSENT_NS_MAX: Final = 4_000_000
_TOOLS_MAX: Final = 1024
# After this number of quick calls in a row, the thread may read the stream itself.
_QUICK_CALLS_MIN: Final = 4


class _Nothing(Enum):
    NOTHING = 0


_NOTHING: Final = _Nothing.NOTHING


class Slots:
    """Threads that run calls. `put` and `close` can be called from any thread.

    Waking the event loop costs more than a quick call. So if the next call in the queue is of a tool that is
    known to be quick, results are sent together. If the tool takes longer than expected, the dispatcher's
    sweep sends them. With an `inline_reader`, the only thread reads calls and writes results itself, without
    the loop. With `main`, the only thread is the process's main thread. If `take_next_link` returns a call,
    the thread that has run its predecessor runs it next. Calls that already wait come first.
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
        inline_reader: InlineReader | None = None,
        main: MainThread | None = None,
    ) -> None:
        self._outbox = outbox
        self._claim = claim
        self._run = run
        self._take_next_link = take_next_link
        self._shared_slots = shared_slots
        self._inline_reader = inline_reader
        self._main = main
        self._count = len(names)
        # Whether the last call was far from quick.
        self.is_slow = False
        # None ends the thread that takes it. An InlineReader tells it to read the stream.
        self._queue: SimpleQueue[Invocation | InlineReader | None] = SimpleQueue()
        if main is not None:
            main.submit(self._serve_or_exit)
            return
        for name in names:
            threading.Thread(target=self._serve, name=name, daemon=True).start()

    def put(self, invocation: Invocation | InlineReader) -> None:
        """Run a call when a thread is free."""
        self._queue.put(invocation)
        if self._main is not None:
            self._main.wake()

    def close(self) -> None:
        """End each thread after the calls that are already in the queue."""
        for _ in range(self._count):
            self._queue.put(None)
        if self._main is not None:
            self._main.wake()

    def _serve_or_exit(self) -> None:
        """Run `_serve` on the main thread. If it fails, end the process, so that the node replaces it."""
        try:
            self._serve()
        except BaseException as error:
            _failure.report(error)
            _life.exit_now(_life.EXIT_BROKEN)

    def _serve(self) -> None:
        """Run calls until the end is requested."""
        contexts = CallContexts()
        typical_ns_by_tool: dict[str, int] = {}
        inline_reader = self._inline_reader
        unsent = unsent_since_ns = quick_calls = 0
        next_link: Invocation | None = None
        while True:
            invocation, is_claimed, next_link = next_link or self._poll(), False, None
            if invocation is _NOTHING:
                if unsent:
                    self._flush()
                    unsent = 0
                invocation, is_claimed = self._wait(typical_ns_by_tool)
            if invocation is None:
                self._outbox.wake()
                return
            if isinstance(invocation, InlineReader):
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
            next_link = self._finish(invocation, contexts.run(self._run, invocation))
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
            if inline_reader is not None:
                inline_reader.calls_run += 1
                quick_calls = quick_calls + 1 if duration_ns <= QUICK_NS and not invocation.call.stream else 0
                # While the thread waits for the stream, it cannot run an event loop.
                busy = self._main is not None and self._main.has_async_work
                inline_reader.requested = quick_calls >= _QUICK_CALLS_MIN and not busy

    def _finish(self, invocation: Invocation, result: Result) -> Invocation | None:
        """Enqueue a result. Returns the next link of its chain, if this thread must run it."""
        # This comes first: once the loop has the result, it gives the next link to any thread.
        next_link = None
        if self._take_next_link and invocation.call.chain and self._queue.empty():
            next_link = self._take_next_link(invocation)
        self._outbox.enqueue(result)
        return next_link

    def _poll(self) -> Invocation | InlineReader | _Nothing | None:
        """The next item of the queue, without waiting.

        The caller must not wait within `except Empty`, because async tools may run in the meantime.
        """
        try:
            return self._queue.get_nowait()
        except Empty:
            return _NOTHING

    def _wait(self, typical_ns_by_tool: Mapping[str, int]) -> tuple[Invocation | InlineReader | None, bool]:
        """Wait for an item of the queue or of the stream. Also returns whether it is already claimed."""
        # In this order, because the loop may queue a call just before it hands the stream over.
        if self._inline_reader is not None and self._inline_reader.active and self._queue.empty():
            result = self._inline_reader.read(typical_ns_by_tool)
            if result is True:
                return self._inline_reader, False
            if result is not False:
                return result, True
        return (self._queue.get() if self._main is None else self._main.get(self._queue)), False

    def _flush(self) -> None:
        """Send the waiting results."""
        if self._inline_reader is None or not self._inline_reader.write():
            self._outbox.wake()

    def _release_slot(self) -> None:
        if self._shared_slots is not None:
            self._shared_slots.release()
