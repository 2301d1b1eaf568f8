"""Keeps the data of sealed sessions out of the errors and warnings that Python reports on its own.

Those come from tasks that nobody awaits, callbacks, threads and finalizers. They can surface at any time,
even during someone else's call, and nothing says which call they belong to. So once a worker has run a sealed
call, it reports only their types and code locations.
"""

from __future__ import annotations

import logging
import sys
import threading
import warnings
from collections.abc import Callable
from typing import Any, Final

from snakepit._running import current
from snakepit.worker._runtime._output import SEALED_PREFIX, logger
from snakepit.worker._runtime._tracebacks import format_locations

_WITHHELD: Final = "details withheld, because this worker has served a sealed session"
# The standard library's messages continue with task names, arguments and results.
_SAFE_OPENINGS: Final = (
    "Task exception was never retrieved",
    "Future exception was never retrieved",
    "Task was destroyed but it is pending",
    "Exception in callback",
    "exception calling callback",
)
_has_sealed_data: Final = threading.Event()


def install() -> None:
    """Wrap Python's hooks. Call it before importing the adapter, whose own hooks may delegate to them."""
    threading.excepthook = _guard_hook(threading.excepthook, "Exception in a thread")
    sys.unraisablehook = _guard_hook(sys.unraisablehook, "Exception ignored in a finalizer")
    warnings.formatwarning = _guard_warnings(warnings.formatwarning)
    for name in ("asyncio", "concurrent.futures"):
        logging.getLogger(name).addFilter(_scrub_record)


def note_session(session_id: str) -> None:
    """Record that a call in this session is about to run."""
    if session_id.startswith(SEALED_PREFIX):
        _has_sealed_data.set()


def log(summary: str, error: BaseException) -> None:
    """Log an exception that belongs to no known call."""
    if _has_sealed_data.is_set():
        logger.error("%s", _describe(summary, error))
    else:
        logger.error("%s", summary, exc_info=error)


def _describe(summary: str, error: BaseException | None) -> str:
    headline = f"{summary} ({_WITHHELD})"
    return headline if error is None else f"{headline}\n{format_locations(error)}"


def _guard_hook(original: Callable[[Any], object], summary: str) -> Callable[[Any], None]:
    def hook(report: Any) -> None:
        if not _has_sealed_data.is_set():
            original(report)
        elif report.exc_type is not SystemExit:
            sys.stderr.write(_describe(summary, report.exc_value) + "\n")

    return hook


def _guard_warnings(original: Callable[..., str]) -> Callable[..., str]:
    def format_warning(message: Warning | str, category: type[Warning], *location: Any, **named: Any) -> str:
        # A warning in a call is that call's output, unless the garbage collector has caused it.
        if _has_sealed_data.is_set() and (current.get() is None or category is ResourceWarning):
            message = _WITHHELD
        return original(message, category, *location, **named)

    return format_warning


def _scrub_record(record: logging.LogRecord) -> bool:
    if _has_sealed_data.is_set():
        openings = (opening for opening in _SAFE_OPENINGS if str(record.msg).startswith(opening))
        summary = next(openings, f"Message from {record.name}")
        record.msg = _describe(summary, record.exc_info[1] if record.exc_info else None)
        record.args = ()
        record.exc_info = None
    return True
