"""The items of jobs on their way to the node."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Iterable, Iterator
from typing import Final, TypeAlias

from snakepit._proto.worker_v1_pb2 import Progress

_BYTES_MAX: Final = 16 << 20
# What an item takes besides its values, at most.
OVERHEAD_BYTES: Final = 128

# The call's sequence, the item's number, and its type URL, value and payload. In a run of items, the values
# of the earlier ones follow. The writer builds each `Progress` inside its message, which saves a copy.
Item: TypeAlias = tuple[int, int, str, bytes, bytes | None, *tuple[bytes, ...]]


def fill_progress(progress: Progress, item: Item) -> Progress:
    """Copy an item into an empty message, and return the message."""
    value = progress.value
    progress.sequence, progress.number, value.type_url, value.value, payload, *earlier = item
    if payload:
        progress.binary_value = payload
    if earlier:
        progress.earlier_values.extend(earlier)
    return progress


def split_runs(items: Iterable[Item]) -> Iterator[Item]:
    """The same items one by one, for a node of 0.10.0."""
    for sequence, last_number, type_url, value, payload, *earlier in items:
        for number, earlier_value in enumerate(earlier, last_number - len(earlier)):
            yield sequence, number, type_url, earlier_value, None
        yield sequence, last_number, type_url, value, payload


class ItemQueue:
    """Any thread can add items. Generators pause while `is_full_for` them, which bounds the queue."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        # Both have only the calls whose items wait.
        self._items: dict[int, deque[tuple[Item, int]]] = {}
        self._sizes: dict[int, int] = {}
        self.bytes = 0
        # Whether items wait or are being written.
        self.is_busy = False

    def add(self, item: Item, value_bytes: int) -> None:
        """Add an item whose values have this size."""
        size, sequence = value_bytes + OVERHEAD_BYTES, item[0]
        with self._lock:
            self._items.setdefault(sequence, deque()).append((item, size))
            self._sizes[sequence] = self._sizes.get(sequence, 0) + size
            self.bytes += size
            self.is_busy = True

    def is_full_for(self, sequence: int) -> bool:
        """Whether a call has outrun the connection. One that has no items waiting may always add one."""
        return self.bytes > _BYTES_MAX and sequence in self._items

    def has(self, sequence: int) -> bool:
        """Whether items of a call wait. Its result must not overtake them."""
        return sequence in self._items

    def take(self, message_bytes_max: int) -> list[list[Item]]:
        """Remove each call's share of a message, or at least one item. Call `written` afterwards.

        Returns them grouped into messages. If one is not enough, calls with few bytes come first.
        """
        items: list[tuple[Item, int]] = []
        with self._lock:
            if self.bytes <= message_bytes_max:
                whole = [item for queue in self._items.values() for item, _ in queue]
                self._items, self._sizes, self.bytes = {}, {}, 0
                return [whole] if whole else []
            share = message_bytes_max // max(len(self._sizes), 1)
            for sequence in sorted(self._sizes, key=self._sizes.__getitem__):
                rest = max(self._sizes[sequence] - share, 0)
                items.append(self._pop(sequence))
                while self._sizes.get(sequence, 0) > rest:
                    items.append(self._pop(sequence))
        messages: list[list[Item]] = []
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

    def _pop(self, sequence: int) -> tuple[Item, int]:
        item, size = self._items[sequence].popleft()
        self._sizes[sequence] -= size
        self.bytes -= size
        if not self._items[sequence]:
            del self._items[sequence], self._sizes[sequence]
        return item, size
