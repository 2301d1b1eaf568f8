"""Finds out where a running tool is, from any thread."""

from __future__ import annotations

import gc
import inspect
import os
import sys
import threading
from traceback import walk_stack
from types import FrameType, TracebackType
from typing import Any, Final

from snakepit._client._traces import is_ours
from snakepit._own_code import is_installed
from snakepit.worker._calls._invocation import Invocation

_RUNNER: Final = os.path.join(os.path.dirname(os.path.dirname(__file__)), "_runner.py")
# The attributes with the frame of a suspended function, and with what it waits for.
_SUSPENDED: Final = (("cr_frame", "cr_await"), ("ag_frame", "ag_await"), ("gi_frame", "gi_yieldfrom"))


def of_call(invocation: Invocation, generator: object = None) -> TracebackType | None:
    """The stack of a call or of its suspended `generator` as a traceback, without this package's frames."""
    suspended: Any = generator if invocation.task is None else invocation.task.get_coro()
    # A coroutine that blocks its loop awaits nothing, so only its thread shows where it is.
    if suspended is None or getattr(suspended, "cr_running", False):
        frames = _of_thread(invocation.thread)
    else:
        frames = _of_suspended(suspended)
    trace = None
    for frame in frames:
        if not is_ours(frame.f_code.co_filename):
            trace = TracebackType(trace, frame, frame.f_lasti, frame.f_lineno or 0)
    return trace


def line_of(thread: threading.Thread) -> str:
    """The file and line of the program's own code that a thread is in, or else those of a library."""
    frame = sys._current_frames().get(thread.ident or 0)
    lines = [] if frame is None else [(it.f_code.co_filename, line) for it, line in walk_stack(frame)]
    own = [it for it in lines if not is_ours(it[0]) and not is_installed(it[0])]
    return next((f"{file}:{line}" for file, line in own or lines), "an unknown line")


def _of_thread(thread: int) -> list[FrameType]:
    """The frames that the runner has called, from the innermost one."""
    frames: list[FrameType] = []
    frame = sys._current_frames().get(thread)
    while frame is not None:
        if frame.f_code.co_filename == _RUNNER:
            return frames
        frames.append(frame)
        frame = frame.f_back
    return []


def _of_suspended(function: object) -> list[FrameType]:
    """The frames of a coroutine or a generator and of all that it waits for, from the innermost one."""
    frames: list[FrameType] = []
    while function is not None:
        if type(function).__name__ in ("async_generator_asend", "async_generator_athrow"):
            # `async for` awaits these objects, which have no attribute for their generator.
            function = next(filter(inspect.isasyncgen, gc.get_referents(function)), None)
        names = next((names for names in _SUSPENDED if hasattr(function, names[0])), None)
        if names is None or (frame := getattr(function, names[0])) is None:
            break
        frames.append(frame)
        function = getattr(function, names[1])
    return frames[::-1]
