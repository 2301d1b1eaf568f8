"""A table of pandas arrives equal, or with a warning."""

import base64
import datetime as dt
import json
import pickle
import zlib
from collections.abc import Iterator
from decimal import Decimal
from typing import Any
from uuid import UUID

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from snakepit import Session, durable, step, testing, tool, workflow
from snakepit._values import _table_types
from tests.support.json_tables import ID
from tests.support.tables import OTHERS, RESULTS, Paths, table_warnings

# Jobs repeat the warnings that these tests take from the log.
pytestmark = pytest.mark.filterwarnings("ignore:a table in:RuntimeWarning")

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


def columns(rows: int) -> st.SearchStrategy[Any]:
    def column(dtype: Any, cell: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
        return st.lists(cell, min_size=rows, max_size=rows).map(lambda it: pd.Series(it, dtype=dtype))

    return st.one_of([column(*pair) for pair in CELLS])


@st.composite
def labels(draw: st.DrawFn, count: int) -> Any:
    drawn = draw(st.lists(columns(count), max_size=2))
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


def assert_equal(arrived: Any, table: Any, *, check_names: bool = True) -> None:
    if isinstance(table, pd.Index):
        pd.testing.assert_index_equal(arrived, table, exact="equiv", check_names=check_names)
        return
    options: dict[str, Any] = {"check_exact": True, "check_index_type": "equiv"}
    options |= {"check_names": check_names, "check_freq": check_names}
    if table.ndim == 1:
        pd.testing.assert_series_equal(arrived, table, **options)
    else:
        pd.testing.assert_frame_equal(arrived, table, check_column_type="equiv", **options)


def assert_equal_as_documented(arrived: Any, table: Any) -> None:
    """Names and frequencies may be lost, and so may the type of an axis without labels."""
    if isinstance(table, pd.Index):
        table = table if len(table) or len(arrived) else arrived
    else:
        for n, axis in enumerate(table.axes):
            table = table if len(axis) else table.set_axis(arrived.axes[n], axis=n)
    assert_equal(arrived, table, check_names=False)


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


@pytest.mark.parametrize("path", RESULTS)
@settings(max_examples=15)
@given(table=tables())
def test_result_is_equal(paths: dict[Any, Paths], path: str, table: Any) -> None:
    trip = send(paths, path, table)
    assert_equal(trip.arrived, table)
    assert not trip.warnings


# An argument whose labels are categories, and no strings, makes the tool's pandas warn.
@pytest.mark.filterwarnings("ignore:Constructing a Categorical")
@pytest.mark.parametrize("path", OTHERS)
@settings(max_examples=15)
@given(table=tables())
def test_other_table_is_equal_or_reported(paths: dict[Any, Paths], path: str, table: Any) -> None:
    trip = send(paths, path, table)
    if not trip.warnings:
        assert_equal_as_documented(trip.arrived, table)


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
}
HARD_FRAMES = {name: pd.DataFrame({"x": cells}) for name, cells in HARD_COLUMNS.items()}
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
    trip = frames.send("call", frame)
    assert_equal(trip.arrived, frame)
    assert not trip.warnings
    for path in ("argument", "step"):
        if not (trip := frames.send(path, frame)).warnings:
            assert_equal_as_documented(trip.arrived, frame)


VISITS = pd.DataFrame({"day": pd.to_datetime(["2026-01-01"]), "count": [3]}, ["90210"])
# What pandas guesses from its JSON.
FROM_JSON = pd.DataFrame({"day": ["2026-01-01T00:00:00"], "count": [3]}, [90210])


@pytest.mark.parametrize("path", RESULTS)
def test_result_is_equal_with_typed_results(path: str) -> None:
    frames = Paths(pd.DataFrame, typed_results=True)
    with frames.client:
        assert_equal(frames.send(path, VISITS).arrived, VISITS)


@pytest.mark.parametrize("path", ["nested argument", "step", "child job"])
def test_conversion_stays_and_is_reported(frames: Paths, path: str) -> None:
    """The digests in open journals depend on these values."""
    trip = frames.send(path, VISITS)
    assert_equal(trip.arrived, FROM_JSON)
    [warning] = trip.warnings
    assert warning.endswith("column 'day', the labels; hint: send the table as Parquet bytes")
    assert not frames.send(path, FROM_JSON).warnings


def test_calls_by_name_get_only_json(frames: Paths) -> None:
    frames.table = VISITS
    form = {"day": {"90210": "2026-01-01T00:00:00"}, "count": {"90210": 3}}
    client = frames.client
    values = [client.call("give").value, client.submit("give").result(), *client.stream("give_items")]
    assert values == [form] * 3
    assert {type(value) for value in values} == {dict}


def test_result_without_a_description_reads_as_before(frames: Paths, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_table_types, "BYTES_MAX", 0)
    trip = frames.send("job", VISITS)
    assert_equal(trip.arrived, FROM_JSON)
    assert "column 'day'" in trip.warnings[0]


def test_column_that_cannot_be_restored_is_reported(frames: Paths) -> None:
    trip = frames.send("call", VISITS.assign(tags=[{"new"}]))
    assert_equal(trip.arrived, VISITS.assign(tags=[["new"]]))
    [warning] = trip.warnings
    assert "the result of give changes its values or dtypes as JSON: column 'tags';" in warning


def test_custom_frequency_is_reported(frames: Paths) -> None:
    workdays = pd.offsets.CustomBusinessDay(holidays=["2026-01-02"])
    days = pd.date_range("2026-01-01", periods=3, freq=workdays)
    [warning] = frames.send("call", pd.DataFrame({"x": [1, 2, 3]}, days)).warnings
    assert "the labels" in warning


def test_argument_with_arrow_decimals_is_reported(frames: Paths) -> None:
    prices = pa.table({"price": [Decimal("1.10")]}).to_pandas(types_mapper=pd.ArrowDtype)
    trip = frames.send("argument", prices)
    assert trip.arrived["price"].tolist() == ["1.10"]
    assert "column 'price'" in trip.warnings[0]


def test_columns_may_have_the_names_of_the_tight_form(frames: Paths) -> None:
    frame = pd.DataFrame([range(5)], columns=["index", "columns", "data", "index_names", "column_names"])
    assert_equal(frames.send("call", frame).arrived, frame)


def test_categories_of_removed_rows_stay_in_the_worker(frames: Paths) -> None:
    orders = pd.DataFrame({"customer": pd.Categorical(["ada", "bob"])}, pd.CategoricalIndex(["a-1", "b-1"]))
    trip = frames.send("call", orders[orders.customer == "ada"])
    assert_equal(
        trip.arrived, pd.DataFrame({"customer": pd.Categorical(["ada"])}, pd.CategoricalIndex(["a-1"]))
    )
    [warning] = trip.warnings
    assert "column 'customer', the labels" in warning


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


@pytest.mark.parametrize("tables", [b"{", b"[[[9], {}]]", b"[[[], {}]]" + b" " * (20 << 20)], ids=len)
def test_damaged_or_oversized_description_is_ignored(tables: bytes) -> None:
    metadata = {_table_types.KEY: base64.b64encode(zlib.compress(tables)).decode()}
    sent = _table_types.attach({"count": {"0": 3}}, metadata, "the result")
    assert (type(sent), sent) == (dict, {"count": {"0": 3}})


def test_warning_names_no_column_of_a_sealed_session() -> None:
    @step
    def load() -> pd.DataFrame:
        return VISITS

    @workflow
    def visits(session: Session) -> None:
        load()

    with testing.connect([visits]) as client, table_warnings() as warnings:
        client.create_session("sealed:ada", subject="ada").submit(visits).result()
    [warning] = warnings
    assert "column 0, the labels" in warning


@pytest.mark.parametrize("path", ["argument", "nested argument", "step"])
def test_multi_index_with_one_level_arrives(frames: Paths, path: str) -> None:
    for name in ("one level of rows", "one level of columns"):
        trip = frames.send(path, HARD_FRAMES[name])
        assert_equal(trip.arrived, HARD_FRAMES[name])
        assert not trip.warnings


USERS = pd.DataFrame({"id": pd.array([ID, None]), "day": pd.to_datetime(["2027-01-04", None])})


@step
def load_users() -> pd.DataFrame:
    return USERS


@step
def stream_users() -> Iterator[pd.DataFrame]:
    yield USERS


@tool
def users() -> pd.DataFrame:
    return USERS


@workflow
def waits_after_a_step(session: Session) -> None:
    load_users()
    session.submit(users).result()
    load_users()


@durable
def runs_a_step() -> None:
    load_users()


@durable
def streams_a_step() -> None:
    list(stream_users())


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (waits_after_a_step, ["load_users changes", "users, which a job receives, changes"]),
        (runs_a_step, ["load_users changes its values or dtypes as JSON: column 'id', column 'day'"]),
        (streams_a_step, ["stream_users arrives as a dict"]),
    ],
)
def test_a_job_and_its_unit_test_show_a_changed_table(function: Any, expected: list[str]) -> None:
    with testing.connect([function, users]) as client:
        # The log has each warning only once per process, but every job needs it.
        for session in map(client.create_session, "ab"):
            with pytest.warns(RuntimeWarning, match="a table in "):
                (job := session.submit(function)).result()
            warnings = job.status().reason.split("warning: ")[1:]
            assert len(warnings) == len(expected)
            assert all(map(str.__contains__, warnings, expected)), warnings


def test_a_step_reports_a_table_with_very_large_labels(frames: Paths) -> None:
    trip = frames.send("step", pd.DataFrame({"x": [1]}, [8944500102198304826123]))
    assert trip.arrived == {"x": {"8944500102198304826123": 1}}
    assert "arrives as a dict" in trip.warnings[0]


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("path", ["call", "job", "argument", "nested argument"])
@pytest.mark.parametrize("count", [3, 300])
def test_programs_can_work_with_a_restored_table(frames: Paths, path: str, count: int) -> None:
    kinds = ([1, 2], [0.5, None], pd.array([ID, None]), ["a", "b"])
    table = pd.DataFrame({f"c{n}": kinds[n % 4] for n in range(count)} | {"day": [dt.date(2027, 1, 4)] * 2})
    arrived = frames.send(path, table).arrived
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
