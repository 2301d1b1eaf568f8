"""A queue that keeps work on as few threads as possible."""

from __future__ import annotations

import threading
from collections import deque
from queue import Empty
from typing import Generic, TypeVar

T = TypeVar("T")


class WorkQueue(Generic[T]):
    """Like `SimpleQueue`, but the thread that became idle last gets the next item.

    Libraries keep resources per thread, such as database connections. If threads took turns, even one call at
    a time would end up opening a connection on every one of them.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._items: deque[T] = deque()
        self._idle: list[threading.Condition] = []
        # Threads wake each other one by one, so a burst of quick calls doesn't wake them all.
        self._is_waking = False

    def put(self, item: T) -> None:
        """Add an item."""
        with self._lock:
            self._items.append(item)
            self._wake_one()

    def get(self) -> T:
        """Wait for the oldest item."""
        wake_up = threading.Condition(self._lock)
        with self._lock:
            while not self._items:
                self._idle.append(wake_up)
                wake_up.wait()
                self._is_waking = False
            item = self._items.popleft()
            self._wake_one()
            return item

    def get_nowait(self) -> T:
        """Take the oldest item. Raises Empty."""
        with self._lock:
            if not self._items:
                raise Empty
            return self._items.popleft()

    def empty(self) -> bool:
        """Whether there is no item right now."""
        return not self._items

    def _wake_one(self) -> None:
        if self._items and self._idle and not self._is_waking:
            self._is_waking = True
            self._idle.pop().notify()
