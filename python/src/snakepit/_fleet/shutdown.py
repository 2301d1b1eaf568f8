"""Ends the worker, and the processes that its tools have started. In other pools, the node sees to both."""

from __future__ import annotations

import atexit
import faulthandler
import importlib
import os
from typing import Final, NoReturn

from snakepit.worker._runtime import _descendants, _life
from snakepit.worker._runtime._output import logger

_CLEANUP_TIMEOUT_S: Final = 30


def kill_children_at_exit() -> None:
    """Call this before importing the adapter, whose own exit handlers may stop its processes gracefully."""
    # Handlers run in reverse order, and that of this module would wait for the workers of a process pool.
    importlib.import_module("multiprocessing.util")
    pid = os.getpid()
    atexit.register(lambda: _descendants.kill() if os.getpid() == pid else None)


def limit_cleanup() -> None:
    """Exit with code 1 and a stack trace if the cleanup hangs, because no probe would notice that."""
    faulthandler.dump_traceback_later(_CLEANUP_TIMEOUT_S, exit=True, file=2)


def abort(reason: str) -> NoReturn:
    """Exit now, without any cleanup."""
    logger.error("exiting, because %s", reason)
    try:
        _descendants.kill()
    finally:
        _life.exit_now(_life.EXIT_BROKEN)
