"""A base class for adapters whose instances are used by several threads."""

from __future__ import annotations

import contextlib
import functools
import threading
from collections.abc import Callable, Iterator
from typing import Any, ClassVar, TypeVar

from snakepit_bridge import _request_tracker
from snakepit_bridge.base_adapter import BaseAdapter, tool

__all__ = ["ThreadSafeAdapter", "require_thread_safe", "thread_safe_method", "tool", "validate_thread_safety"]

F = TypeVar("F", bound=Callable[..., Any])
C = TypeVar("C", bound=type)


class ThreadSafeAdapter(BaseAdapter):
    """An adapter that declares `__thread_safe__`. It provides a lock and thread-local values."""

    __thread_safe__: ClassVar[bool] = True

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._local = threading.local()
        # The original's example adapter reads this attribute. A subclass may have its own.
        if not hasattr(self, "_tracker"):
            self._tracker = _request_tracker.RequestTracker()

    def get_stats(self) -> dict[str, Any]:
        """The class's name, and under `tracker`, the calls of this instance's `thread_safe_method`s."""
        return {
            "adapter_class": type(self).__name__,
            "thread_safe": self.__thread_safe__,
            "tracker": self._tracker.get_stats(),
        }

    @contextlib.contextmanager
    def acquire_lock(self) -> Iterator[None]:
        """Hold the instance's lock. The lock is reentrant."""
        with self._lock:
            yield

    def get_thread_local(self, key: str, default: Any = None) -> Any:
        """The value of the current thread."""
        return self._local.__dict__.get(key, default)

    def set_thread_local(self, key: str, value: Any) -> None:
        """Set the value of the current thread."""
        self._local.__dict__[key] = value

    def clear_thread_local(self, key: str | None = None) -> None:
        """Remove one value of the current thread, or all of them."""
        if key is None:
            self._local.__dict__.clear()
        else:
            self._local.__dict__.pop(key, None)


def thread_safe_method(function: F) -> F:
    """Declare that several threads may run a method at the same time. `get_stats` counts its calls."""
    function.__thread_safe__ = True  # type: ignore[attr-defined]
    return _request_tracker.tracked(function)  # type: ignore[return-value]


def locked_method(function: F) -> F:
    """Run a method of a `ThreadSafeAdapter` while its lock is held."""

    @functools.wraps(function)
    def run(self: ThreadSafeAdapter, *arguments: Any, **named: Any) -> Any:
        with self.acquire_lock():
            return function(self, *arguments, **named)

    return run  # type: ignore[return-value]


def require_thread_safe(adapter_class: C) -> C:
    """A class decorator that raises TypeError unless the class declares that it is thread-safe."""
    if not validate_thread_safety(adapter_class):
        raise TypeError(f"{adapter_class.__qualname__} does not declare __thread_safe__ = True")
    return adapter_class


def validate_thread_safety(adapter: Any) -> bool:
    """Whether an adapter or its class declares that it is thread-safe."""
    return getattr(adapter, "__thread_safe__", False) is True
