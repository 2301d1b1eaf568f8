"""Counts the calls of an adapter's thread-safe methods."""

from __future__ import annotations

import contextlib
import functools
import inspect
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any


class RequestTracker:
    """The calls of one adapter instance. Safe to share between threads."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._total = 0
        self._active_by_thread: Counter[int] = Counter()

    @contextlib.contextmanager
    def track(self) -> Iterator[None]:
        """Count a call, which is active until the block ends."""
        thread = threading.get_ident()
        with self._lock:
            self._total += 1
            self._active_by_thread[thread] += 1
        try:
            yield
        finally:
            with self._lock:
                self._active_by_thread[thread] -= 1

    def get_stats(self) -> dict[str, int]:
        """The counts, under the original's keys."""
        with self._lock:
            total, active = self._total, list(self._active_by_thread.values())
        return {
            "total_requests": total,
            "total_active_requests": sum(active),
            "active_threads": len(active) - active.count(0),
            "threads_seen": len(active),
        }


def tracked(method: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a sync or async method, so that its instance counts its calls. Other callables are unchanged."""
    is_stream = inspect.isgeneratorfunction(method) or inspect.isasyncgenfunction(method)
    if is_stream or not inspect.isfunction(method):
        return method

    def run(*arguments: Any, **named: Any) -> Any:
        with _tracking(arguments):
            return method(*arguments, **named)

    async def run_async(*arguments: Any, **named: Any) -> Any:
        with _tracking(arguments):
            return await method(*arguments, **named)

    return functools.wraps(method)(run_async if inspect.iscoroutinefunction(method) else run)


def _tracking(arguments: tuple[Any, ...]) -> contextlib.AbstractContextManager[None]:
    # Plain functions, other classes, and adapters that skip `super().__init__()` have no tracker.
    tracker = getattr(arguments[0], "_tracker", None) if arguments else None
    return tracker.track() if isinstance(tracker, RequestTracker) else contextlib.nullcontext()
