"""Ends a worker within two seconds after its node has ended, whatever its tools are doing.

The node's guard process kills workers and all processes that their tools started. It finds them through the
worker, so the worker's own thread waits before it ends them and itself. The thread is only needed if the
guard has ended too.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import sys
import time
from typing import Final, NoReturn

from snakepit import _threads
from snakepit.errors import Refused
from snakepit.worker._runtime import _descendants

# Exit codes of a worker: drained, broken stream or refused by the node, wrong settings or adapter, no node.
EXIT_DRAINED: Final = 0
EXIT_BROKEN: Final = 1
EXIT_WRONG: Final = 2
EXIT_ORPHAN: Final = 3
WATCH_INTERVAL_S: Final = 0.5
# The time that the guard needs.
GUARD_S: Final = 1.0
# The maximum time until a forked worker becomes the node's child.
ADOPTION_TIMEOUT_S: Final = 2.0
_ADOPTION_PAUSE_S: Final = 0.001
_PR_SET_PDEATHSIG: Final = 1
_PR_SET_NAME: Final = 15


def bind_to_node(node_pid: int | None, *, wait_s: float = 0.0) -> None:
    """End this process when its parent ends. A thread checks the parent every 500 ms.

    Raises Refused if the parent is not `node_pid` within `wait_s`, for example because the node has already
    ended.
    """
    parent = os.getppid() if node_pid is None else node_pid
    deadline = time.monotonic() + wait_s
    while os.getppid() != parent and time.monotonic() < deadline:
        time.sleep(_ADOPTION_PAUSE_S)
    if os.getppid() != parent:
        raise Refused(
            f"the parent process is {os.getppid()} and not the node, {parent}",
            hint="let the node start the worker directly, without a wrapper",
        )
    _threads.start("watchdog", _watch, parent)


def die_with_parent() -> None:
    """Let the kernel kill this process when the parent's thread ends. Only on Linux."""
    _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def set_name(name: str) -> None:
    """Set the process name that `ps -o comm` shows, at most 15 bytes. Only on Linux."""
    _prctl(_PR_SET_NAME, ctypes.c_char_p(name.encode()))


def exit_now(code: int) -> NoReturn:
    """End the process immediately, without exit handlers and without waiting for threads."""
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError, ValueError):
            stream.flush()
    os._exit(code)


def exit_interrupted() -> None:
    """End the process as an unhandled interrupt ends a script. Only the main thread may call this."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.raise_signal(signal.SIGINT)


def _prctl(option: int, argument: object) -> None:
    if sys.platform == "linux":
        ctypes.CDLL(None, use_errno=True).prctl(option, argument, 0, 0, 0)


def _watch(parent: int) -> None:
    while os.getppid() == parent:
        time.sleep(WATCH_INTERVAL_S)
    # Wait for the guard, which cannot find the children of a process that has ended.
    time.sleep(GUARD_S)
    try:
        # The guard has ended too, or this machine is too busy for it.
        _descendants.kill()
    finally:
        # A tool may have opened so many files that /proc cannot be read. The worker must end in any case.
        # Do not flush standard error, because it may be a pipe without a reader.
        os._exit(EXIT_ORPHAN)
