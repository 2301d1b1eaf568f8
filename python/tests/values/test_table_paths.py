"""A table of pandas arrives equal on every path, or is refused."""

import base64
import dataclasses
import datetime as dt
import json
import pickle
import random
import zlib
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

import dateutil.tz
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from snakepit import testing, tool
from snakepit._client._ops.tools import value_of
from snakepit._proto.snakepit_bridge_pb2 import ExecuteToolResponse
from snakepit._tools import _descriptions
from snakepit._tools._types import parse
from snakepit._values import _table_types, _tool_values
from snakepit._values._misfit import MisfitError
from snakepit.errors import Invalid, ToolError, WrongResult
from tests.support.json_tables import ID
from tests.support.tables import ARGUMENTS, CLASSES, RESULTS, STEPS, Paths

MOMENTS = st.datetimes(dt.datetime(1950, 1, 1), dt.datetime(2100, 1, 1))
TEXTS = st.sampled_from(["90210", "007", "NaT", "null", "true", "2026-01-01", "1.5"]) | st.text(max_size=3)
NANOSECONDS = st.integers(-(2**61), 2**61)
CELLS: list[tuple[Any, st.SearchStrategy[Any]]] = [
    ("int64", st.integers(-(2**63), 2**63 - 1)),
    ("uint64", st.integers(0, 2**64 - 1)),
    ("int8", st.integers(-128, 127)),
    ("float64", st.floats()),
    ("float32", st.floats(width=32)),
    ("bool", st.booleans()),
    ("Int64", st.none() | st.integers(-(2**63), 2**63 - 1)),
    ("Float64", st.none() | st.floats(allow_nan=False)),
    ("boolean", st.none() | st.booleans()),
    ("str", st.none() | TEXTS),
    ("string", st.none() | TEXTS),
    ("int32[pyarrow]", st.none() | st.integers(-9, 9)),
    ("category", st.none() | TEXTS),
    ("category", st.integers(0, 3)),
    (pd.CategoricalDtype(["s", "m", "l"], ordered=True), st.sampled_from([None, "s", "l"])),
    ("datetime64[us]", st.none() | MOMENTS),
    ("datetime64[ns, Europe/Berlin]", st.none() | NANOSECONDS.map(lambda n: pd.Timestamp(n, tz="UTC"))),
    ("timedelta64[ns]", st.none() | NANOSECONDS.map(pd.Timedelta)),
    ("period[M]", st.none() | MOMENTS.map(lambda moment: pd.Period(moment, "M"))),
    (object, st.none() | st.dates()),
    (object, st.none() | st.decimals(-99, 99, places=2)),
    (object, st.none() | st.integers(0, 9) | TEXTS | st.dates()),
]
# These can't be labels.
NESTED = st.recursive(
    st.none() | st.floats() | TEXTS | st.dates() | st.uuids() | st.frozensets(st.dates(), max_size=2),
    lambda cell: (
        st.lists(cell, max_size=2) | st.tuples(cell, cell) | st.dictionaries(TEXTS, cell, max_size=2)
    ),
    max_leaves=4,
)
NESTED_CELLS: list[tuple[Any, st.SearchStrategy[Any]]] = [
    (object, NESTED),
    (pd.ArrowDtype(pa.list_(pa.date32())), st.none() | st.lists(st.none() | st.dates(), max_size=2)),
]


def columns(rows: int, cells: list[Any] = CELLS + NESTED_CELLS) -> st.SearchStrategy[Any]:
    def column(dtype: Any, cell: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
        return st.lists(cell, min_size=rows, max_size=rows).map(lambda it: pd.Series(it, dtype=dtype))

    return st.one_of([column(*pair) for pair in cells])


@st.composite
def labels(draw: st.DrawFn, count: int) -> Any:
    drawn = draw(st.lists(columns(count, CELLS), max_size=2))
    levels = [pd.Index(it, dtype=it.dtype, name=draw(st.none() | TEXTS)) for it in drawn]
    return pd.MultiIndex.from_arrays(levels) if len(levels) > 1 else (*levels, pd.RangeIndex(count))[0]


@st.composite
def tables(draw: st.DrawFn) -> Any:
    rows = draw(st.integers(0, 3))
    kind, index = draw(st.sampled_from(["frame", "frame", "series", "index"])), draw(labels(rows))
    if kind == "index":
        return index
    if kind == "series":
        return draw(columns(rows)).set_axis(index).rename(draw(st.none() | TEXTS | st.integers(0, 9)))
    cells = draw(st.lists(columns(rows), max_size=3))
    frame = pd.DataFrame(dict(enumerate(cells)), pd.RangeIndex(rows)).set_axis(index)
    return frame.set_axis(draw(st.just(list("abc")[: len(cells)]) | labels(len(cells))), axis=1)


def assert_equal(arrived: Any, table: Any) -> None:
    assert type(arrived) is type(table)
    if isinstance(table, pd.Index):
        pd.testing.assert_index_equal(arrived, table, exact=True)
        return
    check = pd.testing.assert_series_equal if table.ndim == 1 else pd.testing.assert_frame_equal
    check(arrived, table, check_exact=False, check_index_type=True)
    # pandas takes a tuple for a list, and its exact comparison fails for NaN in a list.
    assert exact_cells(arrived) == exact_cells(table)


def exact_cells(value: Any) -> Any:
    if isinstance(value, pd.DataFrame | dict):
        return [(repr(key), exact_cells(item)) for key, item in value.items()]
    if isinstance(value, pd.Series | list | tuple):
        return type(value), list(map(exact_cells, value))
    return type(value), sorted(value) if isinstance(value, set | frozenset) else repr(value)


@pytest.fixture(scope="module")
def paths() -> Iterator[dict[Any, Paths]]:
    found = {kind: Paths(kind) for kind in (pd.DataFrame, pd.Series, pd.Index)}
    yield found
    for one in found.values():
        one.client.close()


@pytest.fixture
def frames(paths: dict[Any, Paths]) -> Paths:
    return paths[pd.DataFrame]


def send(paths: dict[Any, Paths], path: str, table: Any) -> Any:
    return paths[pd.Index if isinstance(table, pd.Index) else type(table)].send(path, table)


@pytest.mark.parametrize("path", [*RESULTS, *ARGUMENTS, *STEPS, *CLASSES])
@settings(max_examples=15)
@given(table=tables())
def test_table_is_equal(paths: dict[Any, Paths], path: str, table: Any) -> None:
    assert_equal(send(paths, path, table), table)


TIMES = pd.to_datetime(["1900-01-01", "2026-10-25T00:30:00.123456789"], format="ISO8601")
# Most of these have broken the JSON round trips of pandas or Polars themselves.
HARD_COLUMNS: dict[str, Any] = {
    "postcodes": ["90210", "01067"],
    "naive times": TIMES,
    "nanoseconds in a zone": TIMES[1:]
    .append(TIMES[1:] + pd.Timedelta(1, "h"))
    .tz_localize("UTC")
    .tz_convert("Europe/Berlin"),
    "fixed offset": TIMES.tz_localize(dt.timezone(dt.timedelta(hours=1))),
    "seconds": TIMES.as_unit("s"),
    "business days": pd.date_range("2026-01-02", periods=2, freq="B"),
    "quarters": pd.period_range("2020Q4", periods=2, freq="Q-MAR"),
    "missing duration": pd.to_timedelta([1, None], unit="s").as_unit("ms"),
    "infinities": [np.inf, -np.inf],
    "many digits": [0.1 + 0.2, 5e-324],
    "null first": [None, [0, 1]],
    "maps": [{"b": [], "a": "1"}, {"b": ["1"]}],
    "bins": pd.cut([1, 7], [0, 2.5, 5, 10]),
    "intervals": pd.interval_range(0, 2, closed="left"),
    "decimals": [Decimal("30.10"), None],
    "ids": [UUID(int=1), UUID(int=2)],
    "times of day": [dt.time(1), dt.time(2, 3, 4, 5)],
    "bytes": [b"\xff", b""],
    "kinds of missing": pd.array([pd.NA, pd.NaT], dtype=object),
    "embeddings": [np.ones(2, "float32"), np.zeros(2, "float32")],
    "arrow text": pd.array(["a", None], dtype=pd.ArrowDtype(pa.string())),
    "arrow dates": pd.array([dt.date(2026, 1, 1), None], dtype=pd.ArrowDtype(pa.date32())),
    "paths": [Path("a"), Path("b")],
}
ARROW = pa.table({"price": [Decimal("1.10"), None], "order": [{"days": [dt.date(2026, 1, 1)], "n": 1}, None]})
# These can't be labels.
HARD_CELLS: dict[str, Any] = {
    "sets": [{"new"}, set()],
    "NaN in lists": [[float("nan"), 1.0], []],
    "structs of Parquet": ARROW.to_pandas()["order"],
    "arrow decimals": ARROW.to_pandas(types_mapper=pd.ArrowDtype)["price"],
    "arrow structs": ARROW.to_pandas(types_mapper=pd.ArrowDtype)["order"],
}
HARD_FRAMES = {name: pd.DataFrame({"x": cells}) for name, cells in (HARD_COLUMNS | HARD_CELLS).items()}
HARD_FRAMES |= {
    f"{name} as labels": pd.DataFrame({"x": [1, 2]}, cells)
    for name, cells in HARD_COLUMNS.items()
    if name not in ("null first", "maps", "embeddings", "bytes", "kinds of missing")
}
HARD_FRAMES |= {
    "one level of rows": pd.DataFrame({"x": [1, 2]}, pd.MultiIndex.from_arrays([["a", "b"]], names=["key"])),
    "one level of columns": pd.DataFrame([[1, 2]], columns=pd.MultiIndex.from_arrays([[3, 4]])),
    "numbered columns": pd.DataFrame(np.eye(2)),
    "levels of columns": pd.DataFrame(np.eye(2), TIMES, pd.MultiIndex.from_product([["a"], [1, 2]])),
}


@pytest.mark.parametrize("frame", HARD_FRAMES.values(), ids=HARD_FRAMES.keys())
def test_hard_case(frames: Paths, frame: Any) -> None:
    for path in ("call", "argument", "step"):
        arrived = frames.send(path, frame)
        assert_equal(arrived, frame)
        assert getattr(arrived.index, "freq", None) == getattr(frame.index, "freq", None)


VISITS = pd.DataFrame({"day": pd.to_datetime(["2026-01-01"]), "count": [3]}, ["90210"])


@pytest.mark.parametrize("path", [*RESULTS, *CLASSES])
def test_result_is_equal_with_typed_results(path: str) -> None:
    # pydantic and msgspec write these cells differently.
    table = VISITS.assign(took=pd.to_timedelta([90], unit="s"), ratio=[np.inf], data=[b"ab"])
    frames = Paths(pd.DataFrame, typed_results=True)
    with frames.client:
        assert_equal(frames.send(path, table), table)


def test_calls_by_name_get_only_json(frames: Paths) -> None:
    frames.table = VISITS
    form = {"day": {"90210": "2026-01-01T00:00:00"}, "count": {"90210": 3}}
    client = frames.client
    values = [client.call("give").value, client.submit("give").result(), *client.stream("give_items")]
    assert values == [form] * 3
    assert {type(value) for value in values} == {dict}


def test_a_large_description_arrives(frames: Paths) -> None:
    generator = random.Random(1)
    table = pd.DataFrame({"took": pd.to_timedelta([generator.getrandbits(40) for _ in range(3000)])})
    for path in ("job", "item of a job", "argument"):
        assert_equal(frames.send(path, table), table)


@dataclasses.dataclass
class Tag:
    name: str


TAGGED = VISITS.assign(tag=[Tag("new")])


@pytest.mark.parametrize("path", [*RESULTS[:-1], *ARGUMENTS[:-1]])
def test_a_column_that_cannot_arrive_is_refused(frames: Paths, path: str) -> None:
    kind = WrongResult if path in RESULTS else ToolError if path == "argument by name" else Invalid
    with pytest.raises(kind, match="is a table, and the column 'tag' would change as JSON") as raised:
        frames.send(path, TAGGED)
    assert raised.value.maybe_done is (path in RESULTS)


def test_only_a_receiver_that_asks_for_a_table_refuses_it(frames: Paths) -> None:
    @tool
    def tags(table: dict[str, Any], other: Any) -> list[Any]:
        return [type(table).__name__, other["tag"]]

    with testing.connect([tags]) as client:
        for called in (tags, "tags"):
            assert client.call(called, table=TAGGED, other=TAGGED).value == [
                "dict",
                {"90210": {"name": "new"}},
            ]
    frames.table = TAGGED
    assert frames.client.submit("give").result()["tag"] == {"90210": {"name": "new"}}


def test_a_step_has_the_json_of_cells_that_cannot_be_restored(frames: Paths) -> None:
    assert_equal(frames.send("step", TAGGED), VISITS.assign(tag=[{"name": "new"}]))


def test_the_utc_of_dateutil_arrives_as_utc(frames: Paths) -> None:
    arrived = frames.send("call", pd.DataFrame({"at": TIMES.tz_localize(dateutil.tz.tzutc())}))
    assert_equal(arrived, pd.DataFrame({"at": TIMES.tz_localize("UTC")}))


def test_a_custom_frequency_is_dropped(frames: Paths) -> None:
    workdays = pd.offsets.CustomBusinessDay(holidays=["2027-01-04"])
    days = pd.date_range("2026-01-01", periods=3, freq=workdays)
    arrived = frames.send("call", pd.DataFrame({"x": [1, 2, 3]}, days)).index
    assert (arrived.equals(days), arrived.freq) == (True, None)


def test_columns_may_have_the_names_of_the_tight_form(frames: Paths) -> None:
    frame = pd.DataFrame([range(5)], columns=["index", "columns", "data", "index_names", "column_names"])
    assert_equal(frames.send("call", frame), frame)


def test_categories_of_removed_rows_stay_in_the_worker(frames: Paths) -> None:
    orders = pd.DataFrame({"customer": pd.Categorical(["ada", "bob"])}, pd.CategoricalIndex(["a-1", "b-1"]))
    filtered = orders[orders.customer == "ada"]
    expected = pd.DataFrame({"customer": pd.Categorical(["ada"])}, pd.CategoricalIndex(["a-1"]))
    assert_equal(frames.send("call", filtered), expected)
    for path in ("argument", "step"):
        assert_equal(frames.send(path, filtered), filtered)


def test_table_under_another_annotation_reads_as_before() -> None:
    @tool
    def visits() -> tuple[pd.DataFrame, np.ndarray, Any]:
        labels: Any = VISITS.columns
        return VISITS, labels, VISITS["count"]

    with testing.connect([visits], typed_results=False) as client:
        frame, array, other = client.call(visits).value
    assert_equal(frame, VISITS)
    assert array.tolist() == ["day", "count"]
    assert (type(other), other) == (dict, {"90210": 3})


@pytest.mark.parametrize(
    "tables",
    [
        b"{",
        b"[[[9], {}]]",
        b"[[[], {}]]",
        b'[[[], {"type": "polars.Series", "inexact": "", "schema": [{"name": "", "dtype": ["len"]}]}]]',
    ],
)
def test_a_damaged_description_fails_only_a_typed_call(tables: bytes) -> None:
    metadata = {_table_types.KEY: base64.b64encode(zlib.compress(tables)).decode()}
    response = ExecuteToolResponse(success=True, result=_tool_values.encode([3])[0], metadata=metadata)
    assert value_of(response) == [3]
    with pytest.raises(MisfitError):
        _descriptions.reader(parse(pl.Series), list)(value_of(response, "tool"))


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("path", ["call", "job", "argument", "nested argument"])
@pytest.mark.parametrize("count", [3, 300])
def test_programs_can_work_with_a_restored_table(frames: Paths, path: str, count: int) -> None:
    kinds = ([1, 2], [0.5, None], pd.array([ID, None]), ["a", "b"])
    table = pd.DataFrame({f"c{n}": kinds[n % 4] for n in range(count)} | {"day": [dt.date(2027, 1, 4)] * 2})
    arrived = frames.send(path, table)
    arrived["total"] = arrived["c0"] + arrived["c1"]
    arrived.loc[0, "c0"] = 5
    arrived.insert(0, "first", 1)
    assert arrived[arrived.c0 == 5].total.tolist() == [1.5]
    assert arrived.groupby("day").c0.sum().tolist() == [7]
    assert arrived.reset_index().merge(arrived[["c0"]]).shape == (2, count + 4)
    assert_equal(pickle.loads(pickle.dumps(arrived)), arrived)
    assert json.loads(arrived.astype({"day": str}).to_json(orient="records"))[0]["day"] == "2027-01-04"
    assert str(ID) in arrived.to_csv()
    assert pa.Table.from_pandas(arrived)["c2"].to_pylist() == [ID, None]
