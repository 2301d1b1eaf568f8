"""Generates values together with their annotations, and compares them more strictly than `==` does."""

import dataclasses
import enum
from collections import Counter, OrderedDict, deque
from collections.abc import Mapping
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import PurePosixPath
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import numpy as np
import pandas as pd
import polars as pl
from hypothesis import strategies as st
from pydantic import BaseModel, ConfigDict, Field, create_model, field_serializer


class Status(enum.Enum):
    OPEN = "open"
    PAID = "paid"


class Change(BaseModel):
    name: str | None = None
    email: str | None = None


class Meeting(BaseModel):
    room_id: int = Field(alias="roomId")
    start: datetime


class Payment(BaseModel):
    amount: Decimal


class Card(Payment):
    last4: str


class Order(BaseModel):
    payment: Payment


class Rounded(BaseModel):
    price: Decimal

    @field_serializer("price")
    def _round(self, price: Decimal) -> int:
        return round(price)


ZONES = st.sampled_from([None, UTC, ZoneInfo("America/New_York"), ZoneInfo("Australia/Lord_Howe")])
MOMENTS = st.datetimes(datetime(1980, 1, 1), datetime(2100, 1, 1), timezones=ZONES)
TEXTS = st.text(st.characters(codec="utf-8"), max_size=5)
DECIMALS = st.decimals(-1000, 1000, places=2)
IDS = st.lists(st.integers(-(2**63), 2**63 - 1) | st.none(), min_size=1, max_size=3)

_LEAVES: dict[Any, Any] = {
    int: st.integers(),
    float: st.floats(),
    bool: st.booleans(),
    str: TEXTS,
    Decimal: DECIMALS,
    UUID: st.uuids(),
    date: st.dates(),
    datetime: MOMENTS,
    time: st.times(timezones=ZONES),
    timedelta: st.timedeltas(timedelta(-1000), timedelta(1000)),
    PurePosixPath: st.just(PurePosixPath("a/b")),
    Status: st.sampled_from(Status),
    set[date]: st.sets(st.dates(), max_size=3),
    dict[int, str]: st.dictionaries(st.integers(), TEXTS, max_size=2),
    Change: st.dictionaries(st.sampled_from(["name", "email"]), TEXTS | st.none()).map(Change.model_validate),
    Meeting: st.builds(Meeting, roomId=st.integers(), start=MOMENTS),
}
_LIBRARY_LEAVES: dict[Any, Any] = {
    np.ndarray: st.sampled_from(["uint8", "float32", "bool"]).map(lambda dtype: np.ones((2, 1), dtype)),
    pd.DataFrame: IDS.map(lambda ids: pd.DataFrame({"id": pd.array(ids, "Int64"), "day": date(2027, 1, 5)})),
    pl.DataFrame: IDS.map(lambda ids: pl.DataFrame({"id": pl.Series(ids, dtype=pl.Int64), "n": np.int8(1)})),
}
# No annotation says enough about these, so only steps keep them.
_STEP_LEAVES: dict[Any, Any] = {
    Order: st.builds(Order, payment=st.builds(Card, amount=DECIMALS, last4=TEXTS)),
    Rounded: st.builds(Rounded, price=DECIMALS),
    Any: st.one_of(
        st.binary(max_size=3),
        st.dictionaries(st.tuples(st.integers(), DECIMALS) | st.integers() | TEXTS, DECIMALS, max_size=3),
        st.builds(Counter, TEXTS),
        st.builds(OrderedDict, a=MOMENTS),
        st.builds(deque, st.lists(st.uuids(), max_size=2), st.just(5)),
        st.fractions(),
        st.builds(np.float32, st.floats(width=32)),
        st.builds(pd.Timestamp, st.integers(0, 2**62), tz=ZONES),
        st.just(np.array(["2027-01-05T00:00:00.000000001", "NaT"], "M8[ns]")),
    ),
}


def _box(library: str, hint: Any) -> Any:
    """A class with one field, which a stored result can find in this module."""
    name = f"Box{len(globals())}"
    if library == "pydantic":
        config = ConfigDict(arbitrary_types_allowed=True)
        kind: Any = create_model(name, __config__=config, item=(hint, ...), label=(str, ""))
    elif library == "attrs":
        kind = attrs.make_class(name, {"item": attrs.field(type=hint)}, frozen=True, slots=True)
        kind.__annotations__ = {"item": hint}
    elif library == "msgspec":
        kind = msgspec.defstruct(name, [("item", hint)])
    else:
        kind = dataclasses.make_dataclass(name, [("item", hint)], frozen=True)
    kind.__module__ = __name__
    globals()[name] = kind
    return kind


def _has_foreign_class(hint: Any, library: str) -> bool:
    """Whether a library can't create the values of a type, because another library's classes are in it."""
    if isinstance(hint, type) and hint.__name__.startswith("Box"):
        is_own = issubclass(hint, BaseModel if library == "pydantic" else msgspec.Struct)
        return not is_own or _has_foreign_class(hint.__annotations__["item"], library)
    if library == "msgspec" and hint in (Change, Meeting, PurePosixPath, timedelta):
        return True
    return any(_has_foreign_class(it, library) for it in getattr(hint, "__args__", ()))


@st.composite
def typed_values(draw: Any, *, for_steps: bool = False, depth: int = 3) -> tuple[Any, Any]:
    """An annotation and one of its values."""
    shapes = ("leaf", "list", "tuple", "dict", "optional", "dataclass", "attrs", "pydantic", "msgspec")
    shape = draw(st.sampled_from(shapes)) if depth else "leaf"
    if shape == "leaf":
        leaves = _LEAVES | _LIBRARY_LEAVES | (_STEP_LEAVES if for_steps else {})
        hint = draw(st.sampled_from(list(leaves)))
        return hint, draw(leaves[hint])
    hint, value = draw(typed_values(for_steps=for_steps, depth=depth - 1))
    if shape in ("pydantic", "msgspec") and not for_steps and _has_foreign_class(hint, shape):
        shape = "dataclass"
    if shape == "list":
        return list[hint], [value] * draw(st.integers(0, 2))
    if shape == "tuple":
        return tuple[int, hint], (1, value)
    if shape == "dict":
        return dict[str, hint], {draw(TEXTS): value}
    if shape == "optional":
        return hint | None, value
    kind = _box(shape, hint)
    return kind, kind(item=value)


def outline(value: Any) -> Any:
    """Plain data that is equal for two values only if their types, zones, set fields and dtypes are too."""
    kind = type(value)
    if kind is np.ndarray:
        return kind, value.dtype, repr(value.tolist())
    if kind is pd.DataFrame:
        return kind, list(value.dtypes), repr(value.to_dict("tight"))
    if kind is pl.DataFrame:
        return kind, value.schema, value.rows()
    if isinstance(value, BaseModel):
        return kind, sorted(value.model_fields_set), outline(vars(value))
    if kind.__name__.startswith("Box"):
        return kind, outline(value.item)
    if isinstance(value, Mapping):
        return kind, [(outline(key), outline(item)) for key, item in value.items()]
    if isinstance(value, list | tuple | deque | set):
        return kind, list(map(outline, sorted(value) if kind is set else value))
    if isinstance(value, datetime | time):
        return kind, value.isoformat(), getattr(value.tzinfo, "key", None)
    return kind, repr(value)
