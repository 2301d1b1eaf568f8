"""Sends the results that an executor holds back for batching, if its next call turns out to be slow."""

from __future__ import annotations

import asyncio
from typing import Final

from snakepit.worker._scheduling._placement import Placement
from snakepit.worker._scheduling._table import CallTable
from snakepit.worker._wire._outbox import Outbox

_INTERVAL_MIN_S: Final = 0.002
_INTERVAL_MAX_S: Final = 0.05


class Sweep:
    """A timer on the connection's loop, which backs off while calls run and stops when there are none."""

    def __init__(self, table: CallTable, placement: Placement, outbox: Outbox) -> None:
        self._table = table
        self._placement = placement
        self._outbox = outbox
        self._timer: asyncio.TimerHandle | None = None
        self._interval_s = _INTERVAL_MIN_S

    def schedule(self) -> None:
        """Start the timer, or reset its backoff."""
        if self._placement.has_async_calls:
            self._interval_s = _INTERVAL_MIN_S
        elif len(self._table.unanswered) < 2:
            return
        else:
            # Slow calls rarely hold a result back, so they don't justify frequent wake-ups.
            self._interval_s = _INTERVAL_MAX_S if self._placement.sync_slots.is_slow else _INTERVAL_MIN_S
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(self._interval_s, self._sweep)

    def cancel(self) -> None:
        """Stop the timer until the next `schedule`."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _sweep(self) -> None:
        self._timer = None
        if self._table.unanswered:
            self._interval_s = min(_INTERVAL_MAX_S, self._interval_s * 2)
            self._timer = asyncio.get_running_loop().call_later(self._interval_s, self._sweep)
        # This comes last, because it can lead to `schedule` or `cancel`.
        self._outbox.collect()
