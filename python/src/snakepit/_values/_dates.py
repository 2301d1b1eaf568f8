"""Dates and times without loss: those of numpy as values, and those that tools get from text."""

from __future__ import annotations

import sys
from datetime import date, datetime, time
from typing import Any, Final

# Units for which numpy's `tolist` returns plain numbers, because Python's dates are less precise.
_FINE_UNITS: Final = frozenset({"ns", "ps", "fs", "as"})
# Their length in seconds varies.
_CALENDAR_UNITS: Final = frozenset({"Y", "M"})
# The first and the last moment of Python's dates.
_BOUNDS: Final = ("0001-01-01", "9999-12-31T23:59:59.999999")


def listable(value: Any) -> Any:
    """An array or scalar of numpy whose `tolist` loses nothing. Only dates and durations are changed."""
    numpy = sys.modules["numpy"]
    kind, unit = value.dtype.kind, ""
    if kind in "mM":
        unit = numpy.datetime_data(value.dtype)[0]
    if not unit or (kind == "m" and unit in _CALENDAR_UNITS):
        return value
    rounded = value.astype(f"{kind}8[us]")
    is_exact = numpy.isnat(value) | (rounded == value)
    if kind == "M":
        first, last = (numpy.datetime64(bound, "us") for bound in _BOUNDS)
        is_exact &= ~((rounded < first) | (rounded > last))
    if is_exact.all():
        return rounded if unit in _FINE_UNITS else value
    if kind == "m":
        return value / numpy.timedelta64(1, "s")
    return numpy.where(numpy.isnat(value), None, numpy.datetime_as_string(value))


def read_date(text: str) -> date:
    """A date from ISO 8601, also with a time of 0:00. Raises ValueError for other times."""
    try:
        return date.fromisoformat(text)
    except ValueError as not_a_date:
        try:
            moment = datetime.fromisoformat(text)
        except ValueError:
            raise not_a_date from None
    if moment.time() != time():
        raise ValueError(f"its time {moment.time()} would be lost; send a date, or annotate it as datetime")
    return moment.date()


def read_datetime(kind: type[datetime], text: str) -> datetime:
    """A time from ISO 8601. If the client sent the name of the time zone, it has this zone."""
    moment = kind.fromisoformat(text)
    if not (name := getattr(text, "types", "")):
        return moment
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

    try:
        return moment.astimezone(ZoneInfo(name))
    except ZoneInfoNotFoundError:
        # This machine does not know the zone. The time itself is right.
        return moment
