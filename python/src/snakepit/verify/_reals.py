"""Compares floating-point numbers in an event's bytes with their JSON text."""

from __future__ import annotations

import math
from fractions import Fraction
from struct import pack, unpack
from typing import Final

SPECIAL: Final = {"NaN": math.nan, "Infinity": math.inf, "-Infinity": -math.inf}


class Real:
    """A float that equals every JSON text that parses to it.

    The text has a point or an exponent, or is the name of a special value.
    """

    __hash__ = None  # type: ignore[assignment]
    __slots__ = ("_is_single", "_number")

    def __init__(self, number: float, is_single: bool = False) -> None:
        self._number = number
        self._is_single = is_single

    def __eq__(self, other: object) -> bool:
        number = self._number
        if isinstance(other, str):
            special = SPECIAL.get(other)
            return special is not None and (special == number or (math.isnan(special) and math.isnan(number)))
        if not isinstance(other, bytes) or (b"." not in other and b"e" not in other):
            return False
        parsed = float(other)
        if parsed == number:
            return math.isfinite(parsed) and math.copysign(1, parsed) == math.copysign(1, number)
        return self._is_single and math.isfinite(number) and _reads_as_single(other, parsed, number)

    def __float__(self) -> float:
        return self._number

    def __repr__(self) -> str:
        return repr(self._number)


def _reads_as_single(text: bytes, parsed: float, number: float) -> bool:
    """Whether `number` is the float32 nearest to the text. `read` is the nearest double."""
    if number == 0 or (parsed < 0) != (number < 0):
        return False
    size, parsed = abs(number), abs(parsed)
    bits = int.from_bytes(pack("<f", size), "little")
    below, above = unpack("<2f", pack("<2I", bits - 1, bits + 1))
    if above == math.inf:
        above = 2 * size - below
    # The middle between two float32 values is exactly representable as a double.
    low, high = (below + size) / 2, (above + size) / 2
    if low < parsed < high:
        return True
    if parsed not in {low, high}:
        return False
    exact = abs(Fraction(text.decode()))
    return low < exact < high or (bits % 2 == 0 and exact == parsed)
