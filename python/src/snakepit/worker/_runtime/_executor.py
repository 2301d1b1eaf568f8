"""The thread pool behind `asyncio.to_thread` in async tools."""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import os
import sys
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import Context
from typing import Any, Final, TypeVar

from snakepit._tools import _django

T = TypeVar("T")

_ANYIO_DEFAULT: Final = 40


def call(function: Callable[..., T], /, *arguments: Any, **named: Any) -> T:
    """Call a function. If it raises StopIteration, raise a RuntimeError instead.

    An asyncio future rejects StopIteration. Before Python 3.12, whatever awaits it then hangs.
    """
    try:
        return function(*arguments, **named)
    except StopIteration as error:
        raise RuntimeError(
            "StopIteration was raised: next() found no item; give it a default, as in next(items, None)"
        ) from error


def _run(function: Callable[..., T], /, *arguments: Any, **named: Any) -> T:
    try:
        return call(function, *arguments, **named)
    finally:
        _django.close_connections()


class _Executor(ThreadPoolExecutor):
    def submit(self, function: Callable[..., T], /, *arguments: Any, **named: Any) -> Future[T]:
        return super().submit(_run, function, *arguments, **named)


def new_event_loop(slots: int) -> asyncio.AbstractEventLoop:
    """Create a loop on which every slot can block in a thread, with threads to spare for DNS lookups."""
    python_default = min(32, (os.cpu_count() or 1) + 4)
    # The loop keeps the context in which it is created, and so would keep its first call in memory.
    loop = Context().run(asyncio.new_event_loop)
    loop.set_default_executor(_Executor(python_default + slots - 1, thread_name_prefix="asyncio"))
    return loop


def size_anyio_pool(slots: int) -> bool:
    """Do the same for AnyIO's threads on the running loop. Returns False if AnyIO isn't loaded yet.

    Libraries such as pydantic-ai run sync functions there. A limit that the adapter has chosen is kept.
    """
    if "anyio" not in sys.modules:
        return False
    if slots > 1:
        with contextlib.suppress(Exception):
            limiter = importlib.import_module("anyio.to_thread").current_default_thread_limiter()
            if limiter.total_tokens == _ANYIO_DEFAULT:
                limiter.total_tokens += slots - 1
    return True
