"""Tests of parameters that are described with pydantic's `Field`."""

from __future__ import annotations

from typing import Annotated, Any

import numpy as np
import pytest
from pydantic import Field, PositiveInt

from snakepit import tool
from snakepit._offers.source import create_host
from snakepit._values import _encoding
from snakepit.errors import Invalid
from snakepit.worker._interface import convert
from tests.support.arguments import parameter_readers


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
