"""Searches for the number of concurrent callers at which a system is at its best, or at its limit."""

from __future__ import annotations

from collections.abc import Callable

# The search for the highest rate ends when the rate has fallen below this share of it.
COLLAPSE = 0.7
# It also ends when four times the callers gain less than this factor. More could stall the system.
GAIN_MIN = 1.1
# The search for the limit ends when it is known to within this share.
PRECISION = 0.1


def ladder(callers_max: int) -> list[int]:
    """Return up to six numbers, each twice the one before it, that end with the maximum."""
    return sorted({max(1, callers_max >> shift) for shift in range(6)})


def fastest(rate_of: Callable[[int], float], callers_max: int) -> int:
    """Return the number of callers with the highest rate. It goes upwards, because overload can last."""
    rates: dict[int, float] = {}
    for callers in ladder(callers_max):
        rates[callers] = rate_of(callers)
        is_saturated = rates[callers] < GAIN_MIN * rates.get(callers // 4, 0)
        if is_saturated or rates[callers] < COLLAPSE * max(rates.values()):
            break
    return max(rates, key=rates.__getitem__)


def most(copes_with: Callable[[int], bool], callers_max: int) -> int:
    """Return the largest number of callers that a system was seen to cope with; 0 if there is none."""
    good = 0
    for bad in ladder(callers_max):
        if not copes_with(bad):
            break
        good = bad
    while bad - good > max(1, PRECISION * good):
        middle = (good + bad) // 2
        good, bad = (middle, bad) if copes_with(middle) else (good, middle)
    return good
