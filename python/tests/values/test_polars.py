"""A table of Polars arrives equal on every path, or is refused. An argument has its JSON's cells."""

import datetime as dt
import os
from collections.abc import Iterator
from typing import Any

import pandas as pd
import polars as pl
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from polars.testing import assert_frame_equal, assert_series_equal

from snakepit._tools import _table_readers
from snakepit.errors import Invalid, WrongResult
from tests.support import json_tables
from tests.support.arguments import received
from tests.support.json_tables import ID, LAYOUTS, has_cells
from tests.support.tables import ARGUMENTS, CLASSES, RESULTS, STEPS, Paths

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
    (pl.Categorical, st.text(max_size=1)),
    (pl.Null, st.none()),
    (pl.Datetime("ns", "Europe/Berlin"), st.integers(-(2**61), 2**61)),
    (pl.Datetime("ms"), MOMENTS),
    (pl.Duration("ns"), st.integers(-(2**61), 2**61)),
    (pl.List(pl.Struct({"day": pl.Date})), st.lists(st.fixed_dictionaries({"day": st.dates()}), max_size=2)),
    (pl.List(pl.Decimal(10, 2)), st.lists(st.none() | st.decimals(-99, 99, places=2), max_size=2)),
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


@pytest.mark.parametrize("path", [*RESULTS, *ARGUMENTS, *STEPS, *CLASSES])
@settings(max_examples=15)
@given(table=tables())
def test_table_is_equal(paths: dict[Any, Paths], path: str, table: Any) -> None:
    check = assert_series_equal if isinstance(table, pl.Series) else assert_frame_equal
    check(paths[type(table)].send(path, table), table, check_exact=True)


@pytest.mark.parametrize("path", CLASSES)
def test_a_table_in_a_class_is_equal_with_typed_results(path: str) -> None:
    frame = pl.DataFrame(
        {"ratio": [float("nan"), None], "took": [dt.timedelta(1), None], "data": [b"a", None]}
    )
    frames = Paths(pl.DataFrame, typed_results=True)
    with frames.client:
        assert_frame_equal(frames.send(path, frame), frame)


def test_a_column_of_objects_is_refused_or_stored_as_json(paths: dict[Any, Paths]) -> None:
    frame = pl.DataFrame([pl.Series("tags", [{"new"}], pl.Object)])
    with pytest.raises(Invalid, match="the column 'tags' would change"):
        paths[pl.DataFrame].send("argument", frame)
    assert paths[pl.DataFrame].send("step", frame)["tags"].to_list() == [["new"]]


def guessed(sent: Any) -> Any:
    try:
        return pl.DataFrame(sent)
    except Exception:
        return pl.DataFrame({"rejected": [1]})


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("mixed", [False, True])
@pytest.mark.parametrize("layout", LAYOUTS)
def test_every_cell_arrives_and_right_dtypes_stay(layout: str, mixed: bool) -> None:
    for number in range(int(os.environ.get("SNAKEPIT_ROUNDS", "30"))):
        table = json_tables.columns(json_tables.generator(number), mixed=mixed)
        sent = LAYOUTS[layout](table)
        before = guessed(sent) if layout in ("columns", "records", "sparse records") else None
        was_right = before is not None and has_cells(before, table, layout)
        try:
            arrived = received(pl.DataFrame, sent)
        except Invalid as error:
            message = str(error)
            assert (mixed, was_right, "the column '" in message) == (True, False, True), (number, message)
            continue
        assert has_cells(arrived, table, layout), number
        assert not was_right or arrived.schema == before.schema, number


@pytest.mark.parametrize("count", [1, 100, 6000])
@pytest.mark.parametrize(("usual", "last"), [(10, 19.99), (None, "late"), ([1], [2.5]), ({"a": 1}, {"b": 2})])
def test_a_late_cell_widens_its_column(usual: Any, last: Any, count: int) -> None:
    table = {"price": [usual] * count + [last]}
    for layout in ("columns", "sparse records"):
        assert has_cells(received(pl.DataFrame, LAYOUTS[layout](table)), table)
    assert has_cells(received(pl.Series, table["price"]).to_frame("price"), table)


@pytest.mark.parametrize("count", [1, 6000])
@pytest.mark.parametrize(
    ("usual", "last"), [(7, "7"), ("a", 1), (7, True), (0.5, ID), (True, 2), (7, 2**130 + 1)]
)
def test_a_column_without_a_dtype_is_rejected(usual: Any, last: Any, count: int) -> None:
    table = {"fine": [1] * (count + 1), "price": [usual] * count + [last]}
    for layout in ("columns", "records"):
        with pytest.raises(Invalid, match="the column 'price' has values that no single dtype can hold"):
            received(pl.DataFrame, LAYOUTS[layout](table))


def test_a_result_without_a_dtype_is_refused(paths: dict[Any, Paths]) -> None:
    with pytest.raises(WrongResult, match="the column 'code' has values that no single dtype can hold"):
        paths[pl.DataFrame].send("call", pd.DataFrame({"fine": [1, 2], "code": [7, "a"]}))


def test_undocumented_layouts_that_were_right_stay() -> None:
    for sent in ([1, 2, 3], [], {}, {"a": 1, "b": "x"}, {"a": [1, 2], "b": 5}, [{"a": 1}, None], {"a": []}):
        assert_frame_equal(received(pl.DataFrame, sent), pl.DataFrame(sent))
    for kind in (pl.DataFrame, pl.Series):
        with pytest.raises(Invalid, match="got text"):
            received(kind, "a,b")


def test_only_row_numbers_are_dropped() -> None:
    sales = pd.DataFrame({"customer": ["ada", "bob"], "year": [2026, 2027], "amount": [10, 20]})
    by_customer = received(pl.DataFrame, sales.groupby("customer")[["amount"]].sum())
    assert by_customer.to_dicts() == [{"amount": {"ada": 10, "bob": 20}}]
    address = {"addr": {"city": "Oslo", "zip": "1"}}
    assert received(pl.DataFrame, address).to_dicts() == [address]
    by_both = received(pl.DataFrame, sales.groupby(["customer", "year"]).sum())
    assert by_both.to_dicts() == sales.to_dict("records")
    split = {"columns": ["amount"], "index": ["ada"], "data": [[10]]}
    assert received(pl.DataFrame, split).to_dicts() == [{"index": "ada", "amount": 10}]
    for sent in (sales.set_index("customer")["amount"], split):
        with pytest.raises(Invalid, match="it is a map, not a list"):
            received(pl.Series, sent)


@pytest.mark.parametrize("sent", [{"a": [1, 2], "b": [3, 4]}, {"0": [1, 2], "1": [3, 4]}, {"a": 1}])
def test_a_series_leaves_columns_to_the_frame_of_its_union(sent: Any) -> None:
    found: list[str] = []
    token = _table_readers.corrections.set(found)
    try:
        assert_frame_equal(received(pl.Series | pl.DataFrame, sent), pl.DataFrame(sent))
    finally:
        _table_readers.corrections.reset(token)
    assert not found


def test_a_job_from_0_9_keeps_its_member_of_a_union() -> None:
    assert received(pl.Series | pl.DataFrame, {"0": 1}).to_list() == [1]
    with _table_readers.as_before():
        assert received(pl.Series | pl.DataFrame, {"0": 1}).to_dicts() == [{"0": 1}]


@pytest.mark.parametrize("path", ["argument", "nested argument", "job argument", "call", "job", "item"])
def test_each_library_reads_the_tables_of_the_other(paths: dict[Any, Paths], path: str) -> None:
    table = {"id": [ID, None] * 1500, "name": ["a", None] * 1500, "price": [10, 19.99] * 1500}
    of_pandas = pd.DataFrame(table | {"id": pd.array(table["id"], "Int64")})
    for sent in (of_pandas, of_pandas.set_axis([0] * 3000)):
        assert has_cells(paths[pl.DataFrame].send(path, sent), table)
    assert paths[pl.Series].send(path, of_pandas["id"]).to_list() == table["id"]
    to_pandas = Paths(pd.DataFrame)
    with to_pandas.client:
        assert has_cells(to_pandas.send(path, pl.DataFrame(table, strict=False)), table)
