"""The names of time zones, which ISO 8601 lacks. Without its zone, a time plus one day can be an hour off."""

from __future__ import annotations

import importlib
from datetime import datetime, time, timezone
from typing import Any, Final, TypeVar

from snakepit._values._misfit import MisfitError

Moment = TypeVar("Moment", datetime, time)

# Arithmetic in pytz's zones has other results, so they don't become a `ZoneInfo`.
_PYTZ: Final = "pytz:"


def name_of(moment: datetime | time) -> str:
    """The name of a time's zone; empty if it has only an offset, or no zone."""
    zone: Any = moment.tzinfo
    if zone is None or type(zone) is timezone:
        return ""
    if name := getattr(zone, "key", None):
        return str(name)
    if name := getattr(zone, "zone", None):
        return f"{_PYTZ}{name}"
    # dateutil knows only the file of a zone.
    return str(getattr(zone, "_filename", "")).partition("zoneinfo/")[2]


def in_zone(moment: Moment, name: str) -> Moment:
    """The same time in a named zone. It keeps its fixed offset if the zone has another one at that time."""
    try:
        if name.startswith(_PYTZ):
            zone = importlib.import_module("pytz").timezone(name.removeprefix(_PYTZ))
        else:
            zone = importlib.import_module("zoneinfo").ZoneInfo(name)
    except (ImportError, KeyError, ValueError):
        if name.startswith(_PYTZ):
            return in_zone(moment, name.removeprefix(_PYTZ))
        raise MisfitError(f"has the time zone {name}, which is unknown here", "install tzdata") from None
    candidates: list[Any] = [
        moment.replace(tzinfo=zone, fold=fold) for fold in (moment.fold, 1 - moment.fold)
    ]
    if name.startswith(_PYTZ) and hasattr(moment, "astimezone") and moment.tzinfo is not None:
        candidates.insert(0, moment.astimezone(zone))
    return next((it for it in candidates if it.utcoffset() == moment.utcoffset()), moment)
