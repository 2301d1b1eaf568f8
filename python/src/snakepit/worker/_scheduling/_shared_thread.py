"""A thread that outlives a stream, for the tools that must all run on the same one."""

from __future__ import annotations

from collections.abc import Callable
from queue import SimpleQueue

from snakepit import _threads


class SharedThread:
    """Runs functions one after the other. It starts at first use."""

    def __init__(self) -> None:
        self._functions: SimpleQueue[Callable[[], None]] = SimpleQueue()
        self._is_started = False

    def submit(self, name: str, function: Callable[[], None]) -> None:
        """Run a function after all earlier ones. The first one names the thread."""
        self._functions.put(function)
        if not self._is_started:
            self._is_started = True
            _threads.start(name, self._run)

    def _run(self) -> None:
        while True:
            self._functions.get()()
