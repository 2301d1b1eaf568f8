"""The items of jobs on their way to the node."""

from __future__ import annotations

import threading
from collections import deque
from typing import Final

from snakepit._proto.worker_v1_pb2 import Progress

_BYTES_MAX: Final = 16 << 20
# What an item takes besides its values, at most.
_OVERHEAD_BYTES: Final = 128


class ItemQueue:
    """Generators never wait for it. If they outrun the connection, it drops the oldest items.

    Items have numbers, so their readers are told. Any thread can add items.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._items: deque[tuple[Progress, int]] = deque()
        self._bytes = 0
        # Whether items wait or are being written. Results must not overtake them.
        self.is_busy = False

    def add(self, item: Progress, value_bytes: int) -> None:
        """Add an item whose values have this size."""
        size = value_bytes + _OVERHEAD_BYTES
        with self._lock:
            self._items.append((item, size))
            self._bytes += size
            self.is_busy = True
            while self._bytes > _BYTES_MAX:
                self._bytes -= self._items.popleft()[1]

    def take(self, message_bytes_max: int) -> list[list[Progress]]:
        """Remove all items, grouped into messages. Call `written` afterwards."""
        with self._lock:
            items, self._items, self._bytes = self._items, deque(), 0
        messages: list[list[Progress]] = []
        room = 0
        for item, size in items:
            if size > room:
                messages.append([])
                room = message_bytes_max
            messages[-1].append(item)
            room -= size
        return messages

    def written(self) -> None:
        """Note that the items that were taken are written, or lost."""
        with self._lock:
            self.is_busy = bool(self._items)
