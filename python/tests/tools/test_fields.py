"""Tests of parameters that are described with pydantic's `Field`."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from typing import Annotated, Any

import numpy as np
import pydantic
import pytest
from pydantic import Field, PositiveInt

from snakepit import tool
from snakepit._offers.source import create_host
from snakepit._values import _encoding
from snakepit.errors import Invalid
from snakepit.worker._execution._interface import convert
from tests.support.arguments import parameter_readers, received


@tool
def find(
    text: str = Field(description="What to look for"),
    limit: int = Field(default=10, ge=1, le=100, description="How many"),
    tags: list[str] = Field(default_factory=list),  # noqa: B008
    page: Annotated[int, Field(description="From 0"), Field(ge=0)] = 0,
    count: Annotated[PositiveInt | None, "At least 1"] = None,
    array: Annotated[np.ndarray[Any, Any] | None, Field(le=3)] = None,
    *,
    size: Annotated[int, Field(default=5)],
) -> None: ...


def arguments(**given: Any) -> dict[str, Any]:
    return convert(given, parameter_readers(find))


def test_defaults() -> None:
    assert arguments(text="a") == {"text": "a", "limit": 10, "tags": [], "size": 5}
    assert arguments(text="a")["tags"] is not arguments(text="a")["tags"]
    with pytest.raises(Invalid, match="argument text is missing"):
        arguments()


def test_limits() -> None:
    given = {"text": "a", "limit": "5", "tags": ["x"], "page": "2", "count": 3, "size": 7}
    assert arguments(**given) == {**given, "limit": 5, "page": 2}
    for name, value, reason in (
        ("limit", 1000, "argument limit is not a valid int: Input should be less than or equal to 100"),
        ("limit", "x", "argument limit is not a valid int: Input should be a valid integer"),
        ("page", -1, "argument page is not a valid int: Input should be greater than or equal to 0"),
        ("count", 0, "argument count is not a valid int: Input should be greater than 0"),
    ):
        with pytest.raises(Invalid, match=f"^{reason}"):
            arguments(text="a", **{name: value})


def test_description_of_the_tool() -> None:
    specs = {spec.name: spec for spec in create_host([find], slots=1).specs[0].parameters}
    assert [(name, spec.required, spec.description) for name, spec in specs.items()] == [
        ("text", True, "What to look for"),
        ("limit", False, "How many"),
        ("tags", False, ""),
        ("page", False, "From 0"),
        ("count", False, "At least 1"),
        ("array", False, ""),
        ("size", False, ""),
    ]
    assert _encoding.decode(specs["limit"].default_value) == 10
    assert specs["limit"].type == "integer"


@dataclass
class Count:
    checked: Annotated[int, Field(gt=0)]
    other: int = Field(1, gt=0)


@pydantic.dataclasses.dataclass
class Sale:
    count: Count
    when: date | datetime | None = None
    price: float | Decimal = 0.0


def test_a_field_as_the_default_of_a_standard_dataclass_is_checked() -> None:
    with pytest.raises(Invalid, match="greater than 0"):
        received(Count, {"checked": 1, "other": 0})


def test_a_dataclass_of_pydantic_loses_nothing() -> None:
    when, price = "2020-01-01T00:00:00+05:00", "0.12345678901234567890123"
    sale = received(Sale, {"count": {"checked": 1}, "when": when, "price": price})
    assert (sale.when, sale.price) == (datetime.fromisoformat(when), Decimal(price))


def test_limits_apply_inside_and_after_a_dataclass_of_pydantic() -> None:
    for counts in ((0, 1), (1, 0)):
        with pytest.raises(Invalid, match="greater than 0"):
            received(tuple[Sale, Count], [{"count": {"checked": counts[0]}}, {"checked": counts[1]}])
