"""Compare the rates of two systems that took turns."""

from __future__ import annotations

import math
from collections.abc import Sequence
from statistics import median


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
