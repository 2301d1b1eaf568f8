"""Reads a blocking iterator for a thread-sensitive job, whose code must stay on its own thread."""

from __future__ import annotations

import contextlib
import signal
import threading
import time
from collections.abc import Iterator
from types import FrameType
from typing import Final, TypeVar

from snakepit import _threads
from snakepit._running import StopRequest
from snakepit._tools import _scopes

T = TypeVar("T")

_RESEND_INTERVAL_S: Final = 0.05


class _Interrupted(BaseException):
    """Unwinds a blocked read. It is no `Exception`, so that a library's retry loop doesn't swallow it."""


class InterruptibleReader:
    """Reads until `request` is set. An item that takes longer than `timeout_s` sets it.

    On the main thread, a signal interrupts a blocked read: SIGURG, which is harmless if it arrives late.
    Python can't interrupt other threads, so there the request takes effect when the read returns.
    """

    def __init__(self, request: StopRequest, timeout_s: float | None) -> None:
        self._request = request
        self._timeout_s = timeout_s
        self._thread = threading.get_ident()
        self._can_interrupt = self._thread == threading.main_thread().ident and hasattr(signal, "SIGURG")
        self._reading_since: float | None = None
        self._finished = threading.Event()

    def read(self, items: Iterator[T]) -> Iterator[T]:
        """Yield the items. The caller closes their iterator."""
        self._request.listeners.append(self._interrupt)
        if self._timeout_s is not None:
            _threads.start("idle-timer", self._watch, self._timeout_s)
        try:
            while True:
                yield self._next(items)
        except StopIteration:
            return
        except _Interrupted as interruption:
            # Readers can be nested, and this one may be meant for an outer reader.
            if interruption.args[0] is not self:
                raise
        finally:
            self._finished.set()
            self._request.listeners.remove(self._interrupt)
            self._request.note_cut()

    def _next(self, items: Iterator[T]) -> T:
        with self._handling_signal() if self._can_interrupt else contextlib.nullcontext():
            try:
                self._reading_since = time.monotonic()
                self._raise_if_requested()
                return next(items)
            finally:
                self._reading_since = None

    @_scopes.scope
    def _handling_signal(self) -> Iterator[None]:
        outer = signal.getsignal(signal.SIGURG)

        def handle(number: int, frame: FrameType | None) -> None:
            if callable(outer):
                outer(number, frame)
            self._raise_if_requested()

        signal.signal(signal.SIGURG, handle)
        try:
            yield
        finally:
            signal.signal(signal.SIGURG, outer or signal.SIG_DFL)

    def _raise_if_requested(self) -> None:
        if self._request.is_set and self._reading_since is not None:
            # A second signal must not interrupt the iterator's cleanup.
            self._reading_since = None
            raise _Interrupted(self)

    def _interrupt(self) -> None:
        if self._can_interrupt:
            _threads.start("interrupt", self._signal_until_interrupted)

    def _signal_until_interrupted(self) -> None:
        # A signal that arrives just before the read's system call doesn't end that call.
        while self._reading_since is not None:
            signal.pthread_kill(self._thread, signal.SIGURG)
            self._finished.wait(_RESEND_INTERVAL_S)

    def _watch(self, timeout_s: float) -> None:
        remaining_s = timeout_s
        while not self._finished.wait(remaining_s):
            since = self._reading_since
            remaining_s = timeout_s if since is None else since + timeout_s - time.monotonic()
            if remaining_s <= 0:
                self._request.set()
                return
