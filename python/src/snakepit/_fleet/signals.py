"""Handles SIGINT and SIGTERM, which the first process of a container would otherwise ignore."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from typing import Final

_STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)


def on_stop(stop: Callable[[], object]) -> None:
    """Set the handler. In a forked child, such as one of `multiprocessing`, the signals end that child."""
    pid = os.getpid()

    def handle(number: int, _frame: object) -> None:
        if os.getpid() == pid:
            stop()
        else:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)

    for number in _STOP_SIGNALS:
        signal.signal(number, handle)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _STOP_SIGNALS)


def defer() -> None:
    """Keep the signals pending until `on_stop`, even if the process executes another program."""
    signal.pthread_sigmask(signal.SIG_BLOCK, _STOP_SIGNALS)
