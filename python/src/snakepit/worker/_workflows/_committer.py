"""Commits the end of a step while its workflow is busy computing, so that a crash doesn't repeat the step.

An end usually shares a commit with the next operation, which follows within microseconds.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final

from snakepit import _threads

_TICK_S: Final = 0.01
_TICKS_PER_WAKE: Final = 10


class Committer:
    """One timer thread for all attempts. It sleeps unless they finish steps."""

    def __init__(self) -> None:
        # Each with the tick during which it was scheduled.
        self.scheduled: dict[Callable[[], None], int] = {}
        self._tick = 0
        self._is_needed = False
        self._wake_up = threading.Event()
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None

    def schedule(self, commit: Callable[[], None]) -> None:
        """Call a function on another thread after a full tick, unless it is removed from `scheduled`."""
        self.scheduled.setdefault(commit, self._tick)
        if not self._is_needed:
            self._wake()

    def _wake(self) -> None:
        with self._lock:
            self._is_needed = True
            self._wake_up.set()
            if self._thread is None or not self._thread.is_alive():
                self._thread = _threads.start("commit-timer", self._run)

    def _run(self) -> None:
        while self._wake_up.wait():
            with self._lock:
                self._is_needed = False
                self._wake_up.clear()
            for _ in range(_TICKS_PER_WAKE):
                time.sleep(_TICK_S)
                for commit, tick in self.scheduled.copy().items():
                    if tick < self._tick:
                        self.scheduled.pop(commit, None)
                        commit()
                self._tick += 1


COMMITTER: Final = Committer()
