"""Inline calls: with one slot and quick tools, the main thread talks to the node itself.

With several slots, the loop always reads, and the threads only write their own results.

A quick call otherwise spends most of its time on two thread switches. This module alone decides who owns the
socket. The owner reads it and admits calls, and ownership only changes under the table's lock.

**The connection's loop** owns the socket at first. It hands it over when a call finishes, provided that the
last four calls were quick, no message is unread, and there is no stream, async work or drain.

**The main thread** then owns it, until one of these happens:

- It reads anything but a heartbeat acknowledgement or calls of quick sync tools. It leaves that message for
  the loop, and gives the socket back.
- It finishes no call between two of the loop's progress checks. The loop takes the socket back, so that
  cancellations still arrive.
- The connection ends, or the worker drains.

Both may write at any time, because `FrameStream.send` writes whole frames under a lock. The loop sends
heartbeats, chunks and job items. A slot's thread sends results while it owns the socket, and otherwise only a
lone result that has nothing to overtake. It never writes while a stream is open, so chunks stay in order.
"""

from __future__ import annotations

import asyncio
import os
import select
from collections.abc import Mapping
from typing import Final, cast

from snakepit._proto.worker_v1_pb2 import ToWorker
from snakepit.worker._calls._invocation import (
    Invocation,
)
from snakepit.worker._runtime._main_thread import MainThread, Waiting
from snakepit.worker._runtime._signal_wakeup import BRIEF_WAIT_S
from snakepit.worker._scheduling._placement import Placement
from snakepit.worker._scheduling._slots import QUICK_NS, Signal
from snakepit.worker._scheduling._sweep import Sweep
from snakepit.worker._scheduling._table import CallTable
from snakepit.worker._wire._frames import FrameStream
from snakepit.worker._wire._outbox import Outbox

_QUICK_CALLS_MIN: Final = 4
# A tool that usually takes longer runs only while the loop owns the socket.
_INLINE_NS_MAX: Final = 1_000_000
_CHECK_INTERVAL_S: Final = 0.005


class InlineCalls:
    """Shares the socket between the loop and the slots. `main` is the thread of a single slot."""

    def __init__(
        self, table: CallTable, placement: Placement, sweep: Sweep, outbox: Outbox, main: MainThread | None
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._table = table
        self._placement = placement
        self._sweep = sweep
        self._outbox = outbox
        self._main = main
        self._stream: FrameStream | None = None
        # Ends the thread's wait. It outlives every stream: a thread that is scheduled only after a reconnect
        # would otherwise miss the wake-up, and wait forever on reused descriptors.
        self._wake_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._poll = select.poll()
        self.thread_owns_socket = False
        # Only slots' threads change these three, and they matter only with a single slot.
        self._thread_wants_socket = False
        self._calls_run = 0
        self._quick_streak = 0
        self._is_checking = False
        self._check_timer: asyncio.TimerHandle | None = None
        # What the last check saw: the number of calls run, and whether any were unanswered.
        self._last_progress: tuple[int, bool] | None = None

    # --- on the loop ---

    def attach(self, stream: FrameStream | None) -> None:
        """Set the stream from which calls arrive; None after it has ended."""
        self._reclaim_socket()
        # A new object, because the thread may still be waiting on the old one.
        poll = select.poll()
        poll.register(self._wake_fd, select.POLLIN)
        if stream is not None:
            poll.register(stream, select.POLLIN)
        with self._table.lock:
            self._stream = stream
            self._poll = poll
        self._collect_results()

    def hand_over_if_wanted(self) -> None:
        """Give the socket to the main thread, if nothing needs the loop. The caller holds the lock."""
        # One of these holds whenever a slot's thread gets here, through `write`.
        if self.thread_owns_socket or not self._thread_wants_socket:
            return
        # An async tool may have left a task behind since the thread asked for the socket.
        if self._stream is None or not self._stream.is_idle or not self._can_read() or self._needs_loop():
            return
        self._stream.pause_reading()
        self._sweep.cancel()
        self.thread_owns_socket = True
        self._is_checking = True
        self._last_progress = None
        self._placement.sync_slots.put(Signal.LOOK_AGAIN)
        self._check_progress()

    def take_back(self) -> None:
        """Make the loop the owner, and send the results that the thread has held back."""
        self._reclaim_socket()
        self._collect_results()

    def _reclaim_socket(self) -> None:
        with self._table.lock:
            if not self.thread_owns_socket or self._stream is None:
                return
            self.thread_owns_socket = False
        os.eventfd_write(self._wake_fd, 1)
        self._stream.resume_reading()

    def _collect_results(self) -> None:
        # In this order, because collecting can hand the socket over again, which cancels the sweep.
        self._sweep.schedule()
        self._outbox.collect()

    def _check_progress(self) -> None:
        if self._check_timer is not None:
            self._check_timer.cancel()
            self._check_timer = None
        with self._table.lock:
            is_busy = bool(self._table.unanswered)
            progress = (self._calls_run, is_busy)
            if self.thread_owns_socket and progress != self._last_progress:
                self._last_progress = progress
                self._check_timer = self._loop.call_later(_CHECK_INTERVAL_S, self._check_progress)
            elif is_busy:
                self.take_back()
            else:
                # The thread restarts the checks when the next call arrives.
                self._is_checking = False

    def _resume(self, stream: FrameStream) -> None:
        """Continue where the main thread has stopped reading."""
        if not self.thread_owns_socket:
            stream.resume_reading()
            self._check_progress()

    def _needs_loop(self) -> bool:
        if self._placement.needs_loop or self._table.is_draining:
            return True
        return any(invocation.call.stream for invocation in self._table.unanswered.values())

    def _can_read(self) -> bool:
        # The thread can't run an event loop while it waits on the socket.
        return self._main is not None and not self._main.has_async_work

    # --- on a slot's thread ---

    def record(self, invocation: Invocation, duration_ns: int) -> None:
        """Note that a call has run."""
        self._calls_run += 1
        is_quick = duration_ns <= QUICK_NS and not invocation.call.stream
        self._quick_streak = self._quick_streak + 1 if is_quick else 0
        self._thread_wants_socket = self._quick_streak >= _QUICK_CALLS_MIN and self._can_read()

    def read(self, typical_ns: Mapping[str, int]) -> Invocation | None:
        """Wait for calls and admit them. A lone call is returned to run right away; others are queued."""
        with Waiting():
            ready = self._poll.poll(1000 * BRIEF_WAIT_S)
            for descriptor, _ in ready or cast("MainThread", self._main).wakeup.poll(self._poll):
                if descriptor == self._wake_fd:
                    os.eventfd_read(descriptor)
        invocation: Invocation | None = None
        with self._table.lock:
            stream = self._stream
            if stream is None or not self.thread_owns_socket:
                return None
            stream.receive()
            messages = stream.messages
            while messages and self._can_handle(messages[0], typical_ns):
                calls = messages.popleft().calls.calls
                if invocation is None and len(calls) == 1 and not self._table.unstarted:
                    invocation = self._placement.add_running(calls[0])
                else:
                    self._placement.add(calls)
            if messages or stream.ended:
                self.thread_owns_socket = False
                self._loop.call_soon_threadsafe(self._resume, stream)
            elif not self._is_checking:
                self._is_checking = True
                self._loop.call_soon_threadsafe(self._check_progress)
        return invocation

    def write(self) -> bool:
        """Send the waiting results. Returns False if the loop must send them."""
        with self._table.lock:
            if self._stream is None or not (self.thread_owns_socket or self._may_bypass_loop()):
                return False
            return self._outbox.write_from_thread(self._stream.send)

    def _may_bypass_loop(self) -> bool:
        # A thread that wants the socket lets the loop finish the call, because that triggers the handover.
        if self._thread_wants_socket or not self._outbox.has_only_one or self._needs_loop():
            return False
        return not any(invocation.call.chain for invocation in self._table.unanswered.values())

    def _can_handle(self, message: ToWorker, typical_ns: Mapping[str, int]) -> bool:
        kind = message.WhichOneof("message")
        if kind != "calls":
            return kind == "heartbeat_ack"
        for call in message.calls.calls:
            # Only sync tools that have already run here have a typical duration.
            if call.stream or typical_ns.get(call.tool, _INLINE_NS_MAX) >= _INLINE_NS_MAX:
                return False
        return True
