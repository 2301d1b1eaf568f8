"""Formats exceptions for users, without the frames of the runtime.

Does not import protobuf or grpc, because `_failure` reports their errors too.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from traceback import TracebackException, format_exception, walk_tb
from types import TracebackType
from typing import Final

from snakepit._values._redaction import redact

_WORKER: Final = os.path.dirname(os.path.dirname(__file__)) + os.sep
_PYTHON: Final = os.path.dirname(os.__file__) + os.sep
_PART_CHARS_MAX: Final = 1000
# Modules that call the adapter's code on behalf of the runtime.
_CALLERS: Final = (
    _WORKER,
    *(f"{_PYTHON}{package}{os.sep}" for package in ("asyncio", "concurrent", "importlib")),
    "<frozen importlib.",
)


def format_error(error: BaseException, *, keep_all_if_ours: bool = False) -> list[str]:
    """The parts of the traceback, also of causes. Without any frame of the user's code, only the message.

    With `keep_all_if_ours`, the result then has all frames, because the runtime itself has failed.
    """
    try:
        trace = TracebackException(type(error), error, error.__traceback__, compact=True)
    except Exception:
        # It reads optional attributes, and a custom `__getattr__` may raise anything for them.
        return format_locations(error).splitlines(keepends=True)
    for part in _chain(trace):
        frames = [frame for frame in part.stack if not frame.filename.startswith(_WORKER)]
        while frames and frames[0].filename.startswith(_CALLERS):
            del frames[0]
        part.stack[:] = frames
    if keep_all_if_ours and not any(part.stack for part in _chain(trace)):
        return format_exception(error)
    return list(trace.format())


def shorten_part(part: str) -> str:
    """The beginning of one part of a traceback, without secrets."""
    part = redact(part[: 4 * _PART_CHARS_MAX])
    return part if len(part) <= _PART_CHARS_MAX else f"{part[:_PART_CHARS_MAX]}…\n"


def format_locations(error: BaseException) -> str:
    """The types and code locations of an exception and its causes, without messages or source lines."""
    lines: list[str] = []
    pending, seen = [error], set()
    while pending:
        error = pending.pop()
        if id(error) in seen:
            continue
        seen.add(id(error))
        lines.append(f"{'caused by ' if lines else ''}{type(error).__qualname__}")
        for frame, line in walk_tb(from_tool(error.__traceback__)):
            lines.append(f'  File "{frame.f_code.co_filename}", line {line}, in {frame.f_code.co_name}')
        if isinstance(error, BaseExceptionGroup):
            pending += error.exceptions
        if (cause := error.__cause__ if error.__suppress_context__ else error.__context__) is not None:
            pending.append(cause)
    return "\n".join(lines)


def from_tool(trace: TracebackType | None) -> TracebackType | None:
    """The part of a traceback that begins with the adapter's code."""
    while trace is not None and trace.tb_frame.f_code.co_filename.startswith(_CALLERS):
        trace = trace.tb_next
    return trace


def _chain(trace: TracebackException) -> Iterator[TracebackException]:
    """An exception with its causes, and for a group its members."""
    yield trace
    for part in (trace.__cause__, trace.__context__, *(trace.exceptions or ())):
        if part is not None:
            yield from _chain(part)
