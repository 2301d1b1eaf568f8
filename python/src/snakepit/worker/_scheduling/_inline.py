"""Lets the thread that runs the calls also read the stream to the node."""

from __future__ import annotations

import asyncio
import os
import select
import threading
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from typing import Final

from snakepit._proto.worker_v1_pb2 import Call, ToWorker
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._wire._frames import FrameStream
from snakepit.worker._wire._outbox import Outbox

# Tools that usually take longer do not run while the event loop is not reading the stream.
INLINE_NS_MAX: Final = 1_000_000


class InlineReader:
    """Decides who reads the stream of a worker with one slot: the event loop or the slot's thread.

    For quick calls, most time is spent on switching from the loop's thread to the slot's thread and back. So
    while tools are quick, the slot's thread reads calls and writes results itself, and the loop only sends
    heartbeats. The thread gives the stream back for any other message, and before a tool that is not known to
    be quick. If a tool takes longer than before, the loop takes the stream back (`check`), so that it
    receives cancellations and drains. Tools always run on the same thread.

    `lock` protects the dispatcher's tables, which the current reader changes. `accept` adds calls to them,
    while the lock is held. For a single call it can return its state, and the thread then runs it at once.
    `can_run_inline` returns whether a call can run without the loop. The thread waits for the stream within
    `waiting`. While the loop reads, the thread still writes a single result, if `can_finish` allows it.
    """

    def __init__(
        self,
        lock: threading.RLock,
        outbox: Outbox,
        *,
        can_run_inline: Callable[[Call], bool],
        accept: Callable[[ToWorker, bool], Invocation | None],
        can_finish: Callable[[], bool],
        start_checks: Callable[[], None],
        waiting: Callable[[], AbstractContextManager[None]],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._lock = lock
        self._outbox = outbox
        self._can_run_inline = can_run_inline
        self._accept = accept
        self._can_finish = can_finish
        self._start_checks = start_checks
        self._waiting = waiting
        self._stream: FrameStream | None = None
        # Ends the thread's wait. It outlives every stream: a thread that is scheduled only after a reconnect
        # would otherwise miss the wake-up, and wait forever on reused descriptors.
        self._wake_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._poll = select.poll()
        self._active = False
        # Set by the thread: the number of calls that it has run, and whether the last ones were quick.
        self.calls_run = 0
        self.requested = False
        # Whether the loop checks the thread's progress, and the results of its last check.
        self._checks_running = False
        self._last_calls_run = -1
        self._last_busy = False

    @property
    def active(self) -> bool:
        """Whether the thread reads the stream."""
        return self._active

    # --- on the loop ---

    def attach(self, stream: FrameStream | None) -> None:
        """Set the stream from which calls arrive; None after it has ended."""
        self.stop()
        # A new object, because the thread may still be waiting on the old one.
        poll = select.poll()
        poll.register(self._wake_fd, select.POLLIN)
        if stream is not None:
            poll.register(stream, select.POLLIN)
        with self._lock:
            self._stream, self._poll = stream, poll

    def start(self) -> bool:
        """Let the thread read the stream, if there is one. The caller must then wake the thread."""
        if self._active or self._stream is None or not self._stream.is_idle:
            return False
        self._stream.pause_reading()
        with self._lock:
            self._active = True
            self._checks_running = True
            self._last_calls_run, self._last_busy = -1, False
        return True

    def stop(self) -> None:
        """Let the loop read the stream again, immediately."""
        with self._lock:
            was_active, self._active = self._active, False
        if was_active and self._stream is not None:
            os.eventfd_write(self._wake_fd, 1)
            self._stream.resume_reading()

    def check(self, *, busy: bool) -> bool:
        """Take the stream back if the thread has made no progress. Returns whether to check again soon."""
        with self._lock:
            if not self._active:
                return False
            unchanged = busy == self._last_busy and self._last_calls_run == self.calls_run
            self._last_calls_run, self._last_busy = self.calls_run, busy
            if unchanged and not busy:
                # The thread is waiting for calls. It restarts the checks when one arrives.
                self._checks_running = False
        if unchanged and busy:
            self.stop()
        return not unchanged

    # --- on the thread ---

    def read(self, typical_ns: Mapping[str, int]) -> Invocation | bool:
        """Wait for calls and accept them, if `active`. Returns False if the loop has taken the stream back.

        If it returns a call, the thread must run it immediately.
        """
        with self._waiting():
            for descriptor, _ in self._poll.poll():
                if descriptor == self._wake_fd:
                    os.eventfd_read(descriptor)
        invocation: Invocation | None = None
        with self._lock:
            stream = self._stream
            if stream is None or not self._active:
                return False
            stream.receive()
            messages = stream.messages
            while messages and self._can_handle(messages[0], typical_ns):
                invocation = self._accept(messages.popleft(), invocation is None) or invocation
            if messages or stream.ended:
                self._active = False
                self._loop.call_soon_threadsafe(stream.resume_reading)
                # The results of the accepted calls now need the sweep, and the check starts it.
                self._loop.call_soon_threadsafe(self._start_checks)
            elif not self._checks_running:
                self._checks_running = True
                self._loop.call_soon_threadsafe(self._start_checks)
        return invocation or True

    def write(self) -> bool:
        """Send the waiting results. Returns False if the loop must send them."""
        with self._lock:
            if self._stream is None or not (self._active or self._may_pass_loop()):
                return False
            return self._outbox.write_from_thread(self._stream.send)

    def _may_pass_loop(self) -> bool:
        # Only the loop can let the thread read, and it does so when it finishes a call.
        return not self.requested and self._outbox.has_only_one and self._can_finish()

    def _can_handle(self, message: ToWorker, typical_ns: Mapping[str, int]) -> bool:
        kind = message.WhichOneof("message")
        if kind == "calls":
            for call in message.calls.calls:
                is_quick = typical_ns.get(call.tool, INLINE_NS_MAX) < INLINE_NS_MAX
                if not is_quick or not self._can_run_inline(call):
                    return False
            return True
        return kind == "heartbeat_ack"
