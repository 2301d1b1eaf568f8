"""A table of Polars arrives equal, or with a warning."""

import datetime as dt
from collections.abc import Iterator
from typing import Any

import polars as pl
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from polars.testing import assert_frame_equal, assert_series_equal

from tests.support.tables import OTHERS, RESULTS, Paths

SMALL = st.integers(-9, 9)
MOMENTS = st.datetimes(dt.datetime(1950, 1, 1), dt.datetime(2100, 1, 1))
CELLS: list[tuple[Any, st.SearchStrategy[Any]]] = [
    (pl.Int64, st.integers(-(2**63), 2**63 - 1)),
    (pl.UInt64, st.integers(0, 2**64 - 1)),
    (pl.Int8, SMALL),
    (pl.Float64, st.floats()),
    (pl.Float32, st.floats(width=32)),
    (pl.Boolean, st.booleans()),
    (pl.String, st.text(max_size=3)),
    (pl.Binary, st.binary(max_size=3)),
    (pl.Date, st.dates()),
    (pl.Time, st.times()),
    (pl.Datetime("us", "UTC"), MOMENTS),
    (pl.Duration("ms"), SMALL.map(dt.timedelta)),
    (pl.Decimal(10, 2), st.decimals(-99, 99, places=2)),
    (pl.Enum(["s", "l"]), st.sampled_from("sl")),
    (pl.List(pl.Int64), st.lists(st.none() | SMALL, max_size=2)),
    (pl.Array(pl.Int8, 2), st.lists(SMALL, min_size=2, max_size=2)),
    (pl.Struct({"b": pl.Int64, "a": pl.Float64}), st.fixed_dictionaries({"b": SMALL, "a": st.floats()})),
]


@st.composite
def tables(draw: st.DrawFn) -> Any:
    rows = draw(st.integers(0, 3))
    columns = [
        pl.Series(name, draw(st.lists(cell | st.none(), min_size=rows, max_size=rows)), dtype)
        for name, (dtype, cell) in zip("ba", draw(st.lists(st.sampled_from(CELLS), min_size=1)), strict=False)
    ]
    return columns[0] if draw(st.booleans()) else pl.DataFrame(columns)


@pytest.fixture(scope="module")
def paths() -> Iterator[dict[Any, Paths]]:
    found = {kind: Paths(kind) for kind in (pl.DataFrame, pl.Series)}
    yield found
    for one in found.values():
        one.client.close()


@pytest.mark.parametrize("path", [*RESULTS, *OTHERS])
@settings(max_examples=15)
@given(table=tables())
def test_table_is_equal_or_reported(paths: dict[Any, Paths], path: str, table: Any) -> None:
    trip = paths[type(table)].send(path, table)
    if trip.warnings:
        return
    if isinstance(table, pl.Series):
        assert_series_equal(trip.arrived, table, check_exact=True, check_names=False)
    else:
        assert_frame_equal(trip.arrived, table, check_exact=True)


@pytest.mark.parametrize("path", [*RESULTS, *OTHERS])
def test_warning_names_only_changed_columns(paths: dict[Any, Paths], path: str) -> None:
    frame = pl.DataFrame({"ratio": [float("nan"), None], "day": [dt.date(2026, 1, 1), None]})
    assert not paths[pl.DataFrame].send(path, frame.drop("day")).warnings
    trip = paths[pl.DataFrame].send(path, frame)
    assert_frame_equal(trip.arrived, frame.cast({"day": pl.String}))
    assert "as JSON: column 'day'; hint" in trip.warnings[0]
