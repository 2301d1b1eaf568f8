"""Tests of parameters that are annotated as dates and times."""

from __future__ import annotations

import datetime as dt
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from snakepit.errors import Invalid
from tests.support.arguments import received

BERLIN = ZoneInfo("Europe/Berlin")
DAY = dt.date(2026, 3, 28)
NOON = dt.datetime(2026, 3, 28, 12, tzinfo=BERLIN)


def test_zone_arrives_with_its_name() -> None:
    for hint in (dt.datetime, dt.datetime | None, dt.date | dt.datetime):
        moment = received(hint, NOON)
        # The clocks change in this night.
        assert (moment + dt.timedelta(days=1)).isoformat() == "2026-03-29T12:00:00+02:00"
    second = dt.datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=BERLIN)
    assert received(dt.datetime, second).isoformat() == second.isoformat()
    assert received(list[dt.datetime], [NOON])[0].isoformat() == NOON.isoformat()
    for hint in (Any, str | dt.datetime):
        assert type(received(hint, NOON)) is str


def test_date_from_a_time_that_loses_nothing() -> None:
    for value in (DAY, dt.datetime(2026, 3, 28), "2026-03-28T00:00:00.000Z"):
        assert received(dt.date, value) == DAY
    with pytest.raises(Invalid, match="not a valid date: its time 12:00:00 would be lost; send a date"):
        received(dt.date, NOON)
    with pytest.raises(Invalid, match="not a valid date: Invalid isoformat string: 'soon'"):
        received(dt.date, "soon")


def test_union_keeps_the_type() -> None:
    midnight = dt.datetime(2026, 3, 28)
    for value in (DAY, midnight):
        received_value = received(dt.date | dt.datetime, value)
        assert (received_value, type(received_value)) == (value, type(value))
