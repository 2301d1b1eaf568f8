"""The timeout of a sync step outside a workflow. A thread can't be interrupted, so it is abandoned."""

from __future__ import annotations

import contextvars
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from typing import Any

from snakepit import _threads
from snakepit._tools import _django
from snakepit.worker._calls._step_runs import abandonments


def call_on_thread(function: Callable[[], Any], timeout_s: float, error: TimeoutError) -> Any:
    """Call a function, or raise `error` at the timeout. From then on, it can't write or call steps."""
    outcome: Future[Any] = Future()
    abandoned = threading.Event()

    def run() -> None:
        abandonments.set((*abandonments.get(), abandoned))
        try:
            outcome.set_result(function())
        except BaseException as failure:
            outcome.set_exception(failure)
        _django.close_connections(keep_reusable=False)

    _threads.start("step", contextvars.copy_context().run, run)
    try:
        if wait([outcome], timeout_s).not_done:
            raise error
    except BaseException:
        abandoned.set()
        raise
    return outcome.result()
