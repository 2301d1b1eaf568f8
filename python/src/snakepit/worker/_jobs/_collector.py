"""Keeps the garbage collector from running steps and session calls.

A suspended workflow can leave a generator behind. The collector runs its `finally` block at any later time,
in the context of whatever that thread is doing, which may be another job.
"""

from __future__ import annotations

import functools
import gc
import threading
from typing import Final

from snakepit.errors import Refused

# The collector calls back with a phase and a new dict. These keep each thread's dicts by phase, and the
# arguments of the latest callback. A Python function would swallow the exception that interrupts a tool.
_own: Final = threading.local()
_latest: Final = Exception("stop", {})


@functools.cache
def watch() -> None:
    """Begin to track collections."""
    gc.callbacks.append(functools.partial(setattr, _own))
    gc.callbacks.append(functools.partial(Exception.__init__, _latest))


def is_collecting() -> bool:
    """Whether the caller was called by the collector."""
    return getattr(_own, "start", None) is _latest.args[1]


def refuse(name: str) -> None:
    """Raise `Refused` if the caller was called by the collector."""
    if is_collecting():
        raise Refused(
            f"{name} did not run, because the garbage collector called it",
            hint="close the generator with contextlib.closing",
        )
