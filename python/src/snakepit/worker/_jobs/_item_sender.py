"""Collects the items that a job yields in quick succession, such as tokens, and sends them together."""

from __future__ import annotations

import threading
from itertools import zip_longest
from typing import Final, cast

from snakepit.worker._wire._item_queue import OVERHEAD_BYTES, Item
from snakepit.worker._wire._outbox import Outbox

# More is sent without waiting. The outbox treats a run as one item, so it must fit the lowest message limit.
_UNSENT_BYTES_MAX: Final = 16 << 10


class ItemSender:
    """Sends the items of one generator, which must be numbered consecutively. For any thread.

    The first item leaves at once, as does any in a quiet worker. The others wait for the outbox's timer.
    Call `flush` before the job's result is sent.
    """

    def __init__(self, outbox: Outbox) -> None:
        self._outbox = outbox
        self._lock = threading.RLock()
        self._unsent: list[Item] = []
        self._unsent_bytes = 0
        self._is_first = True
        # Whether the job was ahead of the connection when it last sent items.
        self.is_congested = False

    def add(self, item: Item) -> None:
        """Send an item now, or with the outbox's next updates."""
        size = _size(item)
        with self._lock:
            self._unsent_bytes += size + OVERHEAD_BYTES
            if self._unsent_bytes > _UNSENT_BYTES_MAX:
                self.flush()
                self._send(item, size)
            elif self._unsent:
                self._unsent.append(item)
            elif self._is_first or self._outbox.is_quiet:
                self._send(item, size)
            else:
                self._unsent.append(item)
                self._outbox.flush_drafts_later(self.flush)

    def flush(self) -> None:
        """Send the waiting items. Neighbours of one type become a run, unless they have payloads."""
        with self._lock:
            items, self._unsent = self._unsent, []
            earlier: list[bytes] = []
            for item, following in zip_longest(items, items[1:]):
                if following and following[2] == item[2] and not item[4] and not following[4]:
                    earlier.append(item[3])
                    continue
                earlier_bytes = sum(map(len, earlier)) + len(earlier) * (len(item[2]) + OVERHEAD_BYTES)
                self._send(cast("Item", (*item, *earlier)), _size(item) + earlier_bytes)
                earlier.clear()

    def _send(self, item: Item, size: int) -> None:
        self._unsent_bytes = 0
        self._is_first = False
        self.is_congested = self._outbox.send_item(item, size)


def _size(item: Item) -> int:
    return len(item[2]) + len(item[3]) + len(item[4] or b"")
