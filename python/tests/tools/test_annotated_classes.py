"""Tests of parameters whose class belongs to attrs or msgspec."""

from __future__ import annotations

import datetime as dt
from typing import Any

import attrs
import msgspec
import pytest

from snakepit._values._forms import MisfitError, form
from tests.support.arguments import reader_of

DAY = dt.date(2024, 2, 29)


@attrs.define
class Trial:
    """attrs removes the underscore of a private field from the name of its argument."""

    day: dt.date
    _rate: float = 0.5
    length: int = attrs.field(init=False, default=3)


class Point(msgspec.Struct, rename="camel"):
    on_day: dt.date
    by_number: dict[int, str] = {}


@pytest.mark.parametrize("value", [Trial(DAY), Trial(DAY, rate=2.0), Point(DAY), Point(DAY, {1: "a"})])
def test_objects_arrive_as_they_were_sent(value: Any) -> None:
    read = reader_of(type(value))
    assert read is not None
    sent = msgspec.json.decode(msgspec.json.encode(form(value)))
    assert read(sent) == value


@pytest.mark.parametrize(
    ("kind", "value", "reason"),
    [
        (Trial, {}, "missing 1 required positional argument: 'day'"),
        (Trial, {"day": "2024-02-29", "other": 1}, "unexpected keyword argument 'other'"),
        (Trial, 5, "is not a valid Trial: it is a int"),
        (Point, {"onDay": 5}, "Expected `date`, got `int`"),
    ],
)
def test_other_values_are_refused_with_the_reason(kind: type, value: Any, reason: str) -> None:
    read = reader_of(kind)
    assert read is not None
    with pytest.raises(MisfitError) as error:
        read(value)
    assert reason in str(error.value)
