"""Long lists take shortcuts in several conversions, which must agree with the way for one item."""

import contextlib
import copy
import dataclasses
import enum
import functools
import math
from datetime import UTC, datetime
from decimal import Decimal
from types import MappingProxyType
from typing import Any
from unittest import mock
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import BaseModel, SecretStr, field_serializer

from snakepit._tools import _conforming, _details, _exact
from snakepit._tools._exact import _restore
from snakepit._tools._types import parse
from snakepit._values import _copying, _encoding
from snakepit._values._copying import Copier
from snakepit.worker._jobs._step_values import StepValues

NOON = datetime(2027, 1, 5, 12, tzinfo=UTC)


class Line(BaseModel):
    price: Decimal = Decimal(1)
    added: datetime = NOON
    weight: float = 0


@pytest.mark.parametrize(
    ("usual", "last"),
    [
        (1.5, math.nan),
        ({"a": [Decimal(1), NOON]}, {"a": [b"x"]}),
        ({"a": 1}, {"__snakepit_bytes__": "x"}),
        ({"a": 1}, {1: (2,)}),
        ({"a": NOON}, {"a": NOON.astimezone(ZoneInfo("Europe/Paris"))}),
        (Line(), Line(weight=math.inf)),
        (Line(price=Decimal(2)), Line(added=NOON.astimezone(ZoneInfo("Europe/Paris")))),
    ],
)
def test_a_long_list_is_sent_like_its_items(usual: Any, last: Any) -> None:
    for items in ([usual] * 20, [*[usual] * 20, last]):
        sent = _encoding.encode_json(items)
        assert sent == b"[%s]" % b",".join(_encoding.encode_json([item])[1:-1] for item in items)
        details = _details.describe_argument("x", items, sent) or {}
        for n, item in enumerate(items):
            part = details.get("each") or details.get("parts", {}).get(str(n))
            assert part == _details.describe_argument("x", item, sent)


class Colour(enum.Enum):
    RED = "red"
    PAIR = (1, math.nan)


class Box(BaseModel):
    content: Any = None
    label: str = ""


class Noted(Box):
    _note: int = 1


@dataclasses.dataclass(frozen=True)
class Pair:
    content: Any
    label: str = ""


def with_attribute(record: Any) -> Any:
    vars(record)["other"] = 1
    return record


def with_extra(model: Box) -> Box:
    model.__pydantic_extra__ = {"other": 1}
    return model


MAKERS = [
    Pair,
    lambda it: with_attribute(Pair(it)),
    lambda it: Box(content=it),
    lambda it: Box(content=it, label=""),
    lambda it: with_extra(Box(content=it)),
    lambda it: Noted(content=it),
    lambda it: {"content": it},
    lambda it: [Box(content=it)] * _encoding.BULK_ITEMS_MIN,
]
LEAVES = st.sampled_from(
    [
        *(None, 1, True, math.inf, "a", b"b", Decimal(1), Colour.RED, Colour.PAIR, (1,), [], {1: 2}),
        *(NOON, NOON.astimezone(ZoneInfo("Europe/Paris")), SecretStr("a"), MappingProxyType({"a": 1})),
    ]
)


@st.composite
def long_lists(draw: st.DrawFn) -> list[Any]:
    """Most items are alike. One may differ, or occur twice."""
    makers = draw(st.lists(st.sampled_from(MAKERS), min_size=1, max_size=2))

    def item(leaf: Any, makers: list[Any]) -> Any:
        return functools.reduce(
            lambda value, make: make(value), makers, copy.copy(leaf) if leaf == [] else leaf
        )

    usual = draw(LEAVES)
    items = [item(usual, makers) for _ in range(_encoding.BULK_ITEMS_MIN)]
    others = [items[0], item(draw(LEAVES), makers), item(usual, [draw(st.sampled_from(MAKERS))])]
    return items + draw(st.lists(st.sampled_from(others), max_size=1))


@given(long_lists())
def test_a_step_treats_a_long_list_like_its_items(items: list[Any]) -> None:
    def function(items: Any) -> list[Pair] | list[Any]: ...

    def outcome() -> Any:
        values = StepValues(function, "step", converts=True)
        copier = Copier()
        copied = copier.copy(items)
        stored, delivered = values.results.encode(items)
        return (
            [objects_in(it, {}) for it in ([items, copied], delivered, values.results.read(stored))],
            (copier.records, copier.has_seen_all),
            _conforming.fits(parse(list[Pair]), items),
            _exact.take(items)[1],
            (stored.value, values.form("items", items)),
        )

    with contextlib.ExitStack() as stack:
        for module in (_encoding, _copying, _restore):
            stack.enter_context(mock.patch.object(module, "BULK_ITEMS_MIN", math.inf))
        expected = outcome()
    assert outcome() == expected


class Child(BaseModel):
    parent: Any = None

    @field_serializer("parent")
    def cut(self, _parent: Any) -> str:
        return "cut"


def test_a_long_list_of_cycles_is_stored_like_its_items() -> None:
    items = [Box(content=Child()) for _ in range(_encoding.BULK_ITEMS_MIN)]
    for item in items:
        item.content.parent = item
    form, description = _exact.take(items[0])
    assert _exact.take(items) == ([form] * len(items), {"each": description})


def objects_in(value: Any, numbers: dict[int, Any]) -> Any:
    """The structure of a value, in which a number stands for a mutable object that has occurred before."""
    if not isinstance(value, list | dict | Box | Pair):
        return repr(sorted(value) if isinstance(value, set) else value)
    if id(value) in numbers:
        return numbers[id(value)][0]
    numbers[id(value)] = (len(numbers), value)
    parts = value if isinstance(value, list) else value.values() if isinstance(value, dict) else ()
    state = value.__getstate__() if isinstance(value, Box | Pair) else None
    return [type(value), *(objects_in(part, numbers) for part in (*parts, state))]
