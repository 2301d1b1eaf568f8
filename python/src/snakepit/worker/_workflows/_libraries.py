"""Finds the library through which a workflow's function has tried to do I/O."""

from __future__ import annotations

import sys
import traceback
from collections.abc import Iterable, Iterator
from types import FrameType
from typing import Any, Final

from snakepit._own_code import is_own

_HINTS: Final = {"pydantic_ai": "create the agent with capabilities=[SnakepitSteps()]"}


def explain_io(problem: str, hint: str, parents: Iterable[Any] = ()) -> tuple[str, str]:
    """The problem and the hint, with the library that the program has called.

    `parents` are the coroutines of the tasks that have led to the current one, the nearest first.
    """
    entry = None
    packages = set()
    for frame in _frames(parents):
        module = str(frame.f_globals.get("__name__"))
        package = module.partition(".")[0]
        if package == "snakepit" or package in sys.stdlib_module_names:
            continue
        if is_own(module):
            break
        entry = package, frame.f_code.co_qualname
        packages.add(package)
    if entry is None:
        return problem, hint
    own_hints = [text for package, text in _HINTS.items() if package in packages]
    return f"{problem}, through {entry[1]} of the library {entry[0]}", ", or ".join([*own_hints, hint])


def _frames(parents: Iterable[Any]) -> Iterator[FrameType]:
    """The callers of the current code, the innermost first."""
    for frame, _ in traceback.walk_stack(sys._getframe()):
        # What runs the workflow's loop isn't a caller of its task.
        if frame.f_globals.get("__name__") == "asyncio.events" and frame.f_code.co_name == "_run":
            break
        yield frame
    for coroutine in parents:
        yield from reversed(list(_awaited_frames(coroutine)))


def _awaited_frames(coroutine: Any) -> Iterator[FrameType]:
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        yield frame
        coroutine = coroutine.cr_await
