"""Tests of parameters for numbers and `bool`, which callers often send as text."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Annotated, Any, Literal

import pytest

from snakepit.errors import Invalid
from tests.tools.test_annotations import Level, read


@dataclass
class Size:
    width: int


@pytest.mark.parametrize(
    ("hint", "value", "converted"),
    [
        (int, "5", 5),
        (int, " -5.0 ", -5),
        (int, 5.0, 5),
        (int, str(2**70), 2**70),
        (float, "1", 1.0),
        (float, "NaN", math.nan),
        (bool, "false", False),
        (bool, "Yes", True),
        (Level, "1", Level.LOW),
        (list[int], ["1", 2, 3.0], [1, 2, 3]),
        (list[list[float]], [["1"], [2.5]], [[1.0], [2.5]]),
        (dict[str, float], {"a": "1e3"}, {"a": 1000.0}),
        (Size, {"width": "5"}, Size(5)),
        (int | None, "5", 5),
        (int | float, "5", 5),
        (int | float, "5.5", 5.5),
        (bool | int, "1", 1),
        (Literal["auto"] | int, "5", 5),
        (list[int] | list[str], ["5"], ["5"]),
        (Annotated[int, "of apples"] | None, "5", 5),
    ],
)
def test_text_becomes_a_number(hint: Any, value: Any, converted: Any) -> None:
    argument = read(hint, value)
    assert repr(argument) == repr(converted)


@pytest.mark.parametrize(("hint", "value"), [(float, 5), (str | int, "5"), (int | float, 5.0)])
def test_other_values_stay_unchanged(hint: Any, value: Any) -> None:
    argument = read(hint, value)
    assert repr(argument) == repr(value)


@pytest.mark.parametrize(
    ("hint", "value", "message"),
    [
        (float, "a", 'argument user: expected a number, got text "a"'),
        (int, "5.5", 'argument user: expected a whole number, got text "5.5"'),
        (int, "x" * 99, f'argument user: expected a whole number, got text "{"x" * 40}…"'),
        (bool, "maybe", 'argument user: expected true or false, got text "maybe"'),
        (list[int], [1, "a"], 'argument user[1]: expected a whole number, got text "a"'),
        (dict[str, int], {"n": "a"}, 'argument user["n"]: expected a whole number, got text "a"'),
        (int | None, "a", 'argument user: expected a whole number, got text "a"'),
    ],
)
def test_other_text_is_refused(hint: Any, value: Any, message: str) -> None:
    with pytest.raises(Invalid) as caught:
        read(hint, value)
    assert str(caught.value) == message
