"""Unwinds a workflow's function after its attempt is over, even if it catches everything in a loop."""

from __future__ import annotations

import asyncio
import sys
from collections import defaultdict
from types import FrameType
from typing import Final, NoReturn

from snakepit.worker._workflows._model import Closed

# How many operations one task may try while it unwinds, for example in `finally` blocks.
_TRIES_MAX: Final = 20
_RUNTIME: Final = ("snakepit.", "asyncio.")


class Unwinder:
    """Raises `Closed` for the operations of one attempt."""

    def __init__(self) -> None:
        self._tries: defaultdict[object, int] = defaultdict(int)

    def unwind(self) -> NoReturn:
        """Raise `Closed`. If the task keeps coming back, also raise it inside the handler that catches it."""
        task = asyncio.current_task() if asyncio._get_running_loop() else None
        self._tries[task] += 1
        if self._tries[task] > _TRIES_MAX:
            _raise_in_next_handler()
        if isinstance(sys.exception(), GeneratorExit):
            # Python prints any other exception of a generator that it closes.
            raise GeneratorExit
        raise Closed from None


def _raise_in_next_handler() -> None:
    """A trace function can raise at any line. Python then turns tracing off, which disarms the others."""
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_code.co_qualname != "Engine.run":
        if not frame.f_globals.get("__name__", "").startswith(_RUNTIME):
            frame.f_trace = _raise_at_line
        frame = frame.f_back
    if sys.gettrace() is None:
        sys.settrace(lambda *_: None)


def _raise_at_line(_frame: FrameType, event: str, _argument: object) -> None:
    if event == "line":
        raise Closed
