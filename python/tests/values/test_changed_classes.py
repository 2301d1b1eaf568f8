"""Reads a step's stored result with another version of its class."""

import dataclasses
import sys
from collections.abc import Callable
from datetime import date, datetime
from decimal import Decimal
from types import ModuleType
from typing import Any
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pytest
from pydantic import create_model

from snakepit import errors
from snakepit._tools._exact import _restore
from snakepit.worker._jobs._step_results import StepResults

START = datetime(2027, 3, 13, 9, tzinfo=ZoneInfo("America/New_York"))
FIELDS: dict[str, tuple[Any, ...]] = {"start": (datetime,), "price": (int,)}


def _attrs(name: str, fields: dict[str, tuple[Any, ...]]) -> Any:
    kind = attrs.make_class(
        name, {key: attrs.field(**dict(zip(["default"], it[1:], strict=False))) for key, it in fields.items()}
    )
    kind.__annotations__ = {key: it[0] for key, it in fields.items()}
    return kind


LIBRARIES: dict[str, Callable[[str, Any], Any]] = {
    "pydantic": lambda name, fields: create_model(
        name, **{key: (*it, ...)[:2] for key, it in fields.items()}
    ),
    "dataclass": lambda name, fields: dataclasses.make_dataclass(
        name, [(k, *it) for k, it in fields.items()]
    ),
    "msgspec": lambda name, fields: msgspec.defstruct(name, [(key, *it) for key, it in fields.items()]),
    "attrs": _attrs,
}


@pytest.fixture(params=LIBRARIES)
def reread(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Callable[..., Any]:
    def define(fields: Any, module: str, name: str) -> Any:
        kind = LIBRARIES[request.param](name, fields)
        kind.__module__ = module
        monkeypatch.setitem(sys.modules, module, ModuleType(module))
        setattr(sys.modules[module], name, kind)
        return kind

    def reread(
        fields: Any, module: str = "shop.models", name: str = "Plan", *, annotated: bool = False
    ) -> Any:
        plan = define(FIELDS, "shop.models", "Plan")(start=START, price=5)
        stored, _ = StepResults(lambda: None, "plan", converts=True).encode([plan])
        monkeypatch.delitem(sys.modules, "shop.models")
        kind = define(fields, module, name)

        def function() -> None: ...

        function.__annotations__ = {"return": list[kind]} if annotated else {}
        [arrived] = StepResults(function, "plan", converts=True).read(stored)
        assert (type(arrived), arrived.start.tzinfo) == (kind, START.tzinfo)
        return arrived

    return reread


def test_a_new_field_gets_its_default(reread: Any) -> None:
    plan = reread(FIELDS | {"count": (int, 1)})
    assert plan.count == 1
    assert "count" not in getattr(plan, "model_fields_set", ())


def test_a_field_with_another_type_is_converted(reread: Any) -> None:
    assert repr(reread(FIELDS | {"price": (Decimal,)}).price) == "Decimal('5')"


@pytest.mark.parametrize(("module", "name"), [("shop.plans", "Plan"), ("shop.models", "Offer")])
def test_the_annotation_finds_a_moved_or_renamed_class(reread: Any, module: str, name: str) -> None:
    assert reread(FIELDS, module, name, annotated=True).price == 5
    with pytest.raises(errors.Invalid, match=r"step plan\[0\] has the class shop.models:Plan"):
        reread(FIELDS, module, name)


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"start": (datetime,)}, "would lose its field price"),
        (FIELDS | {"count": (int,)}, "is not a valid Plan: it lacks count"),
        (FIELDS | {"price": (date,)}, r'\["price"\] is not a valid date'),
    ],
)
def test_a_change_that_cannot_be_loaded_is_named(reread: Any, fields: Any, message: str) -> None:
    with pytest.raises(errors.Invalid, match=message):
        reread(fields)


def test_a_library_may_move_and_change_its_class(reread: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_restore, "is_own", lambda _: False)
    plan = reread({"start": (datetime,), "count": (int | None,)}, "shop")
    assert (plan.count, hasattr(plan, "price")) == (None, False)
