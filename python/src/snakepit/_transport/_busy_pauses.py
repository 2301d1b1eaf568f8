"""How long a call is repeated while nodes refuse it because no worker is free. No IO."""

from __future__ import annotations

import math
import random
from collections.abc import Callable
from typing import Final

# A call without its own time limit is refused for so long at most. It is the default limit of a pool.
POOL_TIMEOUT_S: Final = 300.0
_PAUSE_MIN_S: Final = 0.1
# With thousands of callers, shorter pauses would keep the node busy with refusals.
_PAUSE_MAX_S: Final = 4.0
# A call that would begin later than this before its time limit cannot succeed.
_REMAINING_MIN_S: Final = 0.05


class Patience:
    """The pauses between refusals of one call, whose time limit `budget_s` may be infinite."""

    __slots__ = ("_clock", "_deadline", "_refusals")

    def __init__(self, budget_s: float, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._deadline = clock() + (POOL_TIMEOUT_S if math.isinf(budget_s) else budget_s)
        self._refusals = 0

    def pause_s(self) -> float | None:
        """The delay before the next attempt, or None if the time is over."""
        remaining_s = self._deadline - self._clock()
        if remaining_s < _REMAINING_MIN_S:
            return None
        pause_s: float = min(_PAUSE_MAX_S, _PAUSE_MIN_S * 2.0 ** min(self._refusals, 10))
        self._refusals += 1
        # The last attempts come closer together, to use all of the time.
        return min(pause_s, remaining_s / 2) * random.uniform(0.5, 1.0)  # noqa: S311
