"""Ends the main thread's wait when a signal arrives, so that Python runs the signal's handler.

A signal interrupts the wait by itself only if the kernel gives it to the main thread, and only once the wait
has begun. Otherwise the handler would stay pending for as long as the worker is idle. Blocking signals on the
other threads is no remedy, because the subprocesses of tools would inherit that mask.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
from collections.abc import Callable
from typing import Final, TypeVar

T = TypeVar("T")

# A busy worker saves the system calls below by first waiting this long without them.
BRIEF_WAIT_S: Final = 0.1
_NO_SIGNAL: Final = b"\0"
_READ_BYTES: Final = 4096


class SignalWakeup:
    """A pipe that is the process's wakeup fd, but only during a wait, so that tools can have their own."""

    def __init__(self) -> None:
        self.reader, self._writer = os.pipe()
        os.set_blocking(self.reader, False)
        os.set_blocking(self._writer, False)
        # The adapter's wakeup fd, such as that of asyncio's signal handlers.
        self._adapter_fd = -1

    def during(self, wait: Callable[[], T]) -> T:
        """Call a function that wakes when `reader` is readable. Only for the main thread."""
        try:
            self._install()
            # This changes no mask, but runs the handlers of signals that arrived before the pipe was set.
            signal.pthread_sigmask(signal.SIG_BLOCK, ())
            return wait()
        finally:
            self._restore()
            self.drain()

    def poll(self, poll: select.poll) -> list[tuple[int, int]]:
        """Wait for the descriptors of `poll`, a signal or `wake`."""
        poll.register(self.reader, select.POLLIN)
        try:
            return self.during(poll.poll)
        finally:
            poll.unregister(self.reader)

    def wake(self) -> None:
        """End the wait, from any thread."""
        with contextlib.suppress(BlockingIOError):
            os.write(self._writer, _NO_SIGNAL)

    def drain(self) -> None:
        """Empty the pipe, and pass the signal numbers on to the adapter's wakeup fd."""
        with contextlib.suppress(OSError):
            numbers = os.read(self.reader, _READ_BYTES).replace(_NO_SIGNAL, b"")
            if numbers and self._adapter_fd != -1:
                os.write(self._adapter_fd, numbers)

    def _install(self) -> None:
        previous = signal.set_wakeup_fd(self._writer)
        if previous != self._writer:
            self._adapter_fd = previous

    def _restore(self) -> None:
        # An async tool may have set or removed its own during the wait.
        self._install()
        try:
            signal.set_wakeup_fd(self._adapter_fd)
        except (OSError, ValueError):
            # The adapter has closed it.
            self._adapter_fd = -1
            signal.set_wakeup_fd(-1)
