"""Lets the code of adapters raise StopIteration, for example with `next(...)`.

An asyncio future refuses this exception. Before Python 3.12, it then never ends, and neither does the code
that awaits it.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final, TypeVar

T = TypeVar("T")

_FUTURES_HANG: Final = sys.version_info < (3, 12)


def call(function: Callable[..., T], /, *arguments: Any, **named: Any) -> T:
    """Call a function. If it raises StopIteration, raise a RuntimeError instead."""
    try:
        return function(*arguments, **named)
    except StopIteration as error:
        raise RuntimeError(
            "StopIteration was raised: next() found no item; give it a default, as in next(items, None)"
        ) from error


class _Executor(ThreadPoolExecutor):
    """The threads of `asyncio.to_thread`."""

    def submit(self, function: Callable[..., T], /, *arguments: Any, **named: Any) -> Future[T]:
        return super().submit(call, function, *arguments, **named)


def new_event_loop() -> asyncio.AbstractEventLoop:
    """An event loop on which `asyncio.to_thread` also ends after StopIteration."""
    loop = asyncio.new_event_loop()
    if _FUTURES_HANG:
        loop.set_default_executor(_Executor(thread_name_prefix="asyncio"))
    return loop
