"""Compares systems in alternating rounds, so that drift in the speed of the machine affects all alike."""

from __future__ import annotations

import math
from collections.abc import Sequence
from statistics import median
from typing import TypeVar

T = TypeVar("T")


def in_turn(items: Sequence[T], number: int) -> Sequence[T]:
    """Return the items in the order for a round: reversed in every second one."""
    return items[:: -1 if number % 2 else 1]


def ratio(values: Sequence[float], references: Sequence[float]) -> str:
    """Return the median of the ratios within each round, with its confidence interval of 95 %.

    In some rounds, the speed of a virtual machine changes by half. This would blur a mean. With fewer than
    six rounds, the interval is only the range of the ratios.
    """
    pairs = zip(values, references, strict=False)
    ratios = sorted(value / reference for value, reference in pairs if reference)
    if not ratios:
        return "-"
    outside = max(0, math.floor(len(ratios) / 2 - 0.98 * math.sqrt(len(ratios))) - 1)
    return f"{median(ratios):.2f} ({ratios[outside]:.2f} to {ratios[-1 - outside]:.2f})"
