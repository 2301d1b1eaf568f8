"""Tests that a result comes back as its tool has returned it, or is refused."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import InitVar, dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, NotRequired, TypedDict, TypeVar
from uuid import UUID

import attrs
import msgspec
import numpy as np
import pydantic
import pytest
from numpy.typing import NDArray
from typing_extensions import TypeAliasType

from snakepit import Content
from snakepit._tools._readers import strict_reader
from snakepit._tools._types import parse
from snakepit._values import _tool_values
from snakepit._values._misfit import MisfitError
from tests.typed.tools import Order, Point

T = TypeVar("T")
Many = TypeAliasType("Many", list[T], type_params=(T,))
DAY = date(2026, 1, 2)


class Color(Enum):
    RED = 1


@dataclass
class Tree(Generic[T]):
    value: T
    children: list[Tree[T]]


@dataclass
class Days(Tree[date]):
    pass


@dataclass
class Doubled:
    x: int
    day: date = field(init=False, default=DAY)

    def __post_init__(self) -> None:
        self.x *= 2


@dataclass
class Seeded:
    seed: InitVar[int]


@attrs.frozen
class Private:
    _day: date


class Struct(msgspec.Struct):
    day: date


class Pair(NamedTuple):
    day: date
    point: Point


class Row(TypedDict):
    day: date
    note: NotRequired[str]


class Urgent(Order):
    due_in: int = pydantic.Field(alias="dueIn")


def _sent(value: Any) -> Any:
    return _tool_values.decode(*_tool_values.encode_result(value))


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        *(
            (type(value), value)
            for value in (
                None,
                b"a",
                float("inf"),
                Color.RED,
                Decimal("0.10"),
                UUID(int=1),
                Path("/a"),
                timedelta(1),
                (1, "a"),
                Content("a"),
                Doubled(1),
                Private(DAY),
                Struct(DAY),
                Pair(DAY, Point(1.0)),
                Tree(1, []),
                Days(DAY, []),
            )
        ),
        (Tree[date], Tree(DAY, [Tree(DAY, [])])),
        (Many[date], [DAY]),
        (Row, {"day": DAY}),
        (NewType("Day", date), DAY),
        (Annotated[date, "When"], DAY),
        (Literal["a", Color.RED], Color.RED),
        (tuple[date, ...], (DAY, DAY)),
        (Sequence[frozenset[int]], [frozenset({1})]),
        (deque[bytes], deque([b"a"])),
        (Counter[str], Counter("aab")),
        (Mapping[int, dict[Color, dict[bool, date]]], {1: {Color.RED: {True: DAY}}}),
        (float | int, 1),
        (Point | None, None),
        (Order | Urgent, Urgent(day=DAY, dueIn=1)),
        (date | datetime, datetime(2026, 1, 2, tzinfo=UTC)),
        (datetime | date, DAY),
        (NDArray[np.float32], np.ones(2, np.float32)),
        (list[NDArray[np.float32]], [np.ones(2, np.float32)]),
    ],
)
def test_a_value_comes_back(hint: Any, value: Any) -> None:
    assert repr(strict_reader(parse(hint))(_sent(value))) == repr(value)


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (int, "1"),
        (int, 1.5),
        (float, 10**400),
        (bool, 1),
        (str, None),
        (None, 0),
        (Literal[1], True),
        (list[str], "ab"),
        (list[str], [1]),
        (tuple[int, int], [1]),
        (dict[int, int], {"a": 1}),
        (Point, {}),
        (Point, {"x": 1, "y": 2}),
        (Point | None, 1),
        (Row, {"note": "a"}),
        (Order, {"day": "never"}),
        (Order, Urgent(day=DAY, dueIn=1)),
        (np.ndarray, 1),
        (NDArray[np.int8], [1.5]),
    ],
    ids=lambda value: str(value)[:30],
)
def test_a_misfit_is_refused(hint: Any, value: Any) -> None:
    reader = strict_reader(parse(hint))
    with pytest.raises(MisfitError):
        reader(_sent(value))


@pytest.mark.parametrize("hint", [complex, T, Tree[complex], Seeded, Callable[[], int], list["Point"]])
def test_a_type_has_no_reader(hint: Any) -> None:
    with pytest.raises(MisfitError):
        strict_reader(parse(hint))
