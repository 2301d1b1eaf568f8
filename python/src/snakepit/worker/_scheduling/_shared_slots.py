"""Slots that several streams share, in order of request, for threads and event loops."""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from concurrent.futures import Future


class SharedSlots:
    """A limited number of slots. All methods can be called from any thread."""

    def __init__(self, slots: int) -> None:
        self._lock = threading.Lock()
        self._free = slots
        self._waiting: deque[Future[None]] = deque()

    @property
    def is_full(self) -> bool:
        """Whether all slots are taken."""
        return not self._free

    def try_acquire(self) -> bool:
        """Take a slot if one is free. Returns False otherwise."""
        with self._lock:
            if not self._free:
                return False
            self._free -= 1
            return True

    def acquire(self) -> None:
        """Wait for a slot on a thread."""
        self._request().result()

    async def acquire_async(self) -> None:
        """Wait for a slot on an event loop."""
        slot = self._request()
        try:
            await asyncio.wrap_future(slot)
        except asyncio.CancelledError:
            # If the future was completed before it could be cancelled, this task owns the slot and must
            # release it.
            if not slot.cancel() and not slot.cancelled():
                self.release()
            raise

    def release(self) -> None:
        """Return a slot. The first waiting caller gets it."""
        with self._lock:
            while self._waiting:
                slot = self._waiting.popleft()
                if slot.set_running_or_notify_cancel():
                    break
            else:
                self._free += 1
                return
        slot.set_result(None)

    def _request(self) -> Future[None]:
        slot: Future[None] = Future()
        with self._lock:
            if self._free:
                self._free -= 1
            else:
                self._waiting.append(slot)
                return slot
        slot.set_running_or_notify_cancel()
        slot.set_result(None)
        return slot
