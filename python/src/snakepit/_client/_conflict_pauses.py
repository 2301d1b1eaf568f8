"""Pauses between the attempts of writers that have met."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Final

# The longest pause after the first conflict, and after many of them.
_FIRST_S: Final = 0.004
_MAX_S: Final = 0.128


def pauses() -> Iterator[float]:
    """The pauses, in seconds. They are random, so that the same writers do not meet again."""
    longest = _FIRST_S
    while True:
        yield random.uniform(0, longest)  # noqa: S311
        longest = min(2 * longest, _MAX_S)
