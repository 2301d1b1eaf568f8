"""Starts the threads of the worker runtime, so that none of them can die unnoticed.

A worker that has lost a thread would keep sending heartbeats while its calls hang. So a pool's worker exits,
and its node replaces it. In any other process, which isn't ours to end, the failure is logged.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from contextvars import Context


def _log(error: BaseException) -> None:
    name = threading.current_thread().name
    logging.getLogger("snakepit.worker").critical("internal error on thread %s", name, exc_info=error)


class _Policy:
    on_failure: Callable[[BaseException], None] = _log


def on_failure(handler: Callable[[BaseException], None]) -> None:
    """Choose how this process responds to an internal error."""
    _Policy.on_failure = handler


def fail(error: BaseException) -> None:
    """Report an internal error. In a pool's worker, this doesn't return."""
    # An empty context keeps the report out of the running call's captured output.
    Context().run(_Policy.on_failure, error)


def supervise(function: Callable[..., object], *arguments: object) -> None:
    """Call a function on this thread, and treat any exception as an internal error."""
    try:
        function(*arguments)
    except BaseException as error:
        fail(error)


def start(name: str, function: Callable[..., object], *arguments: object) -> threading.Thread:
    """Run a supervised function on a new daemon thread. It must catch the exceptions of user code itself."""
    # Free-threaded Python would otherwise give the thread its parent's context.
    thread = threading.Thread(
        target=Context().run, args=(supervise, function, *arguments), name=f"snakepit-{name}", daemon=True
    )
    thread.start()
    return thread
