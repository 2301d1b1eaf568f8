"""Tests of the warning for a tool whose annotation says that its result cannot be sent."""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import numpy as np
import pytest
from pydantic import BaseModel, Field, HttpUrl, PastDate, SecretStr, field_serializer

from snakepit import testing, tool
from snakepit._tools._returns import misfit_of
from snakepit._tools._types import Signature
from tests.support.fake_node import Link


class Report:
    """Has no form."""


class Base:
    """Has no form, but one of its subclasses does."""


class Page(Base):
    def to_dict(self) -> dict[str, Any]:
        return {}


class Account(BaseModel):
    name: str
    key: SecretStr


class Shown(BaseModel):
    born: PastDate
    site: HttpUrl
    hidden: SecretStr = Field(exclude=True)
    maybe: SecretStr | None = None


class Converted(BaseModel):
    key: SecretStr

    @field_serializer("key")
    def shorten(self, value: SecretStr) -> str:
        return "..."


@dataclass
class Result:
    account: Account
    parent: Result | None = None


@dataclass
class Loose:
    lock: threading.Event = None  # type: ignore[assignment]


def returning(hint: Any) -> Callable[..., Any]:
    def tool() -> Any: ...

    tool.__annotations__ = {"return": hint}
    return tool


@pytest.mark.parametrize(
    ("hint", "message"),
    [
        (Report, "result is of type tests.tools.test_returns.Report, which has no JSON form; use a dict"),
        (Account, 'result["key"] is of type pydantic.types.SecretStr, which has no JSON form; leave it out'),
        (Result, 'result["account"]["key"] is of type pydantic.types.SecretStr'),
        (Report | Account, "result is of type tests.tools.test_returns.Report"),
    ],
)
def test_annotation_tells(hint: Any, message: str) -> None:
    misfit = misfit_of(Signature(returning(hint)))
    assert misfit is not None
    assert str(misfit.as_invalid("result")).startswith(message)


@pytest.mark.parametrize(
    "hint",
    [
        None, int, object, Any, Base, Page, Shown, Converted, Loose, Report | None, list[Report],
        Iterator[Report], dict, np.ndarray, np.float64, threading.Thread | int, "Unknown", type(iter([])),
    ],
)  # fmt: skip
def test_results_that_may_be_sent(hint: Any) -> None:
    assert misfit_of(Signature(returning(hint))) is None


def test_decorators_may_convert_results() -> None:
    @functools.wraps(returning(Report))
    def convert() -> Any: ...

    assert misfit_of(Signature(convert)) is None


def test_tool_runs_before_its_result_is_refused(link: Link) -> None:
    error = link.error(link.call("event"))
    assert error.message.startswith("result is of type threading.Event, ")
    assert link.ask("ran") == ["event"]


def test_wrong_annotation_is_only_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    class Tools:
        @tool
        def load(self) -> Report:
            return {"weights": 3}  # type: ignore[return-value]

    with testing.connect(Tools) as client:
        [warning] = caplog.messages
        assert warning.startswith("the tool load may fail: by its annotation, its result is of type ")
        assert client.call("load").value == {"weights": 3}
