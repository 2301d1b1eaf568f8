"""Workers validate arguments as nodes do over HTTP, and accept what the Python client sends."""

import collections
import dataclasses
import math
import subprocess
import sys
from collections.abc import Iterable
from datetime import date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Literal, TypedDict

import msgspec
import numpy as np
import pydantic
import pytest
from typing_extensions import TypeAliasType

from snakepit import Content, errors, testing, tool
from tests.differential.argument_tools import CASES, DAY, MOMENT, Cat, Dog, Order, Page, Point, Span, Tree
from tests.support.arguments import received

ROOT = Path(__file__).parents[2]


class Invoice(pydantic.BaseModel, extra="forbid"):
    total: Decimal = pydantic.Field(Decimal("1E+3"), alias="totalAmount")
    took: timedelta = timedelta(seconds=1.5)
    ratio: float = math.inf
    scan: bytes = b"\xff"
    signature: pydantic.Base64Bytes = b"hi"
    tags: Annotated[
        list[str],
        pydantic.BeforeValidator(lambda text: text.split(",")),
        pydantic.PlainSerializer(",".join),
    ] = ["a", "b"]

    @pydantic.computed_field
    def double(self) -> Decimal:
        return self.total * 2


class Epoch(pydantic.BaseModel, ser_json_temporal="seconds"):
    at: datetime = MOMENT


@dataclasses.dataclass
class Account:
    active: bool = 0


class Extras(pydantic.BaseModel):
    name: str = pydantic.Field(json_schema_extra={"required": True, "type": "name", "maxLength": "3"})
    size: int | pydantic.json_schema.SkipJsonSchema[None]


class Dumped(pydantic.BaseModel):
    sizes: Annotated[list[int], pydantic.BeforeValidator(lambda size: [size])]

    def model_dump(self, **_: Any) -> Any:
        return {"sizes": self.sizes[0]}


@dataclasses.dataclass
class Add:
    left: "Add | Multiply | int"
    op: Literal["add"] = "add"


@dataclasses.dataclass
class Multiply:
    left: "Add | Multiply | int"
    op: Literal["multiply"] = "multiply"


class CatMap(TypedDict):
    kind: str
    lives: int


def product(depth: int) -> Any:
    return Multiply(product(depth - 1)) if depth else 1


@pytest.mark.parametrize("name", CASES)
def test_a_value_arrives_as_it_was_by_name_or_typed(name: str) -> None:
    hint, value = CASES[name]

    def show(x: Any) -> bool:
        return type(x) is type(value) and (repr(x) == repr(value) or x == value)

    show.__annotations__ = {"x": hint, "return": bool}
    with testing.connect([show := tool(show)]) as client:
        assert client.call("show", x=value).value
        assert client.call(show, x=value).value


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Invoice, Invoice()),
        (list[Invoice], [Invoice()]),
        (Epoch, Epoch()),
        (Extras, Extras(name="long", size=None)),
        (Account, Account()),
        (Dumped, Dumped(sizes=1)),
        (float, math.inf),
        (int, np.int8(1)),
        (list[bool], [np.True_]),
        (list[bytes], [b"\xff"]),
        (Content | str, Content("a")),
        (collections.defaultdict[str, date], collections.defaultdict(date, a=DAY)),
        (Cat | Dog | CatMap, {"kind": "cat", "lives": 1}),
        (dict[str, Any] | Tree, {"size": 1, "children": []}),
        (Add | Multiply, product(40)),
    ],
    ids=lambda value: str(value)[:30],
)
def test_correctly_typed_values_are_accepted(hint: Any, value: Any) -> None:
    assert received(hint, value) == value


def test_arrays_are_accepted_for_lists() -> None:
    vector = np.array([1.0, 2.0], np.float32)
    assert received(list[int], vector) == [1, 2]
    assert received(TypeAliasType("Size", tuple[float, float]), vector) == (1, 2)
    for hint in (Iterable[float], list[float] | np.ndarray):
        assert received(hint, vector).dtype == np.float32


@pytest.mark.parametrize(
    ("hint", "value", "problem"),
    [
        (Literal["x", "y"], "z", ' is none of "x", "y"'),
        (int, True, ": expected a whole number, got true or false"),
        (int, 5.5, ": expected a whole number, got a fraction"),
        (str | None, 5, ": expected text or null, got a number"),
        (str, b"a", ": expected text, got bytes"),
        (bytes, "YQ==", ": expected bytes, got text"),
        (Iterable[int], np.array([1.5]), "[0]: expected a whole number, got a fraction"),
        (list[str], "ab", ": expected a list, got text"),
        (set[int], [1, 1], " has an item twice"),
        (Point, [1, DAY, 3], " must have at most 2 items"),
        (Span, {}, " lacks start"),
        (Tree, {"size": 1, "other": 1}, '["other"] is an unknown field'),
        (Page[int] | None, {"items": [1, None]}, '["items"][1]: expected a whole number, got null'),
        (list[Order], [{"count": True}], '[0]["count"]: expected a whole number, got true or false'),
        (Order, {"itemCount": 1, "at": 0}, '["at"]: expected text, got a number'),
        (Annotated[int, msgspec.Meta(le=5)], "6", " must be at most 5"),
        (Annotated[float, msgspec.Meta(ge=0)], math.nan, " must be at least 0"),
    ],
)
def test_an_error_has_the_path_of_the_value(hint: Any, value: Any, problem: str) -> None:
    with pytest.raises(errors.Invalid) as caught:
        received(hint, value)
    assert str(caught.value) == f"argument given{problem}"


def test_other_keywords_are_checked_and_converted() -> None:
    @tool
    def plan(name: str, **days: date) -> list[str]:
        return [day.strftime("%A") for day in days.values()]

    with testing.connect([plan]) as client:
        assert client.call("plan", name="a", start=DAY, days=DAY).value == ["Tuesday"] * 2
        with pytest.raises(errors.ToolError, match="argument start: expected text"):
            client.call("plan", name="a", start=5)


def test_a_list_of_models_runs_each_validator_once() -> None:
    seen = []

    class Item(pydantic.BaseModel):
        size: Annotated[int, pydantic.AfterValidator(lambda size: seen.append(size) or size)]

    with pytest.raises(errors.Invalid, match=r"given\[1\] is not a valid Item: size: Field required"):
        received(list[Item], [{"size": 1}, {}])
    assert seen == [1]


def test_limits_are_checked_without_pydantic() -> None:
    program = """
import sys, typing, annotated_types
from tests.support.arguments import received
try:
    received(typing.Annotated[int, annotated_types.Gt(0)], 0)
finally:
    print("pydantic" in sys.modules)
"""
    ended = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, cwd=ROOT, check=False
    )
    assert ended.stdout == "False\n"
    assert "argument given must be greater than 0" in ended.stderr


@pytest.mark.parametrize("wrong", [{"count": True}, {"tags": ["a", 1]}, {"tags": "a"}, 5])
def test_a_long_list_is_checked_like_a_short_one(wrong: Any) -> None:
    line = pydantic.create_model("Line", count=(int, 0), tags=(list[str], []))

    def take(lines: Any) -> None: ...

    take.__annotations__["lines"] = list[line]
    with testing.connect([take]) as client:
        client.call("take", lines=[{"count": 1, "tags": ["a"]}] * 20)
        with pytest.raises(errors.ToolError, match=r"argument lines\[20\]"):
            client.call("take", lines=[*[{"count": 1, "tags": ["a"]}] * 20, wrong])
