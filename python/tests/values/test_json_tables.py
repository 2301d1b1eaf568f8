"""A table of pandas has the cells of its JSON. test_polars.py has the same for Polars."""

import dataclasses
from typing import Any

import pandas as pd
import pydantic
import pytest

from snakepit import testing, tool
from snakepit.errors import Invalid
from tests.support import json_tables
from tests.support.arguments import received
from tests.support.json_tables import ID, LAYOUTS, has_cells

pytestmark = pytest.mark.filterwarnings("error")


@pytest.mark.parametrize("layout", LAYOUTS)
def test_every_cell_arrives_and_right_dtypes_stay(layout: str) -> None:
    for number in range(25):
        table = json_tables.columns(json_tables.generator(number), mixed=True)
        sent = LAYOUTS[layout](table)
        arrived = received(pd.DataFrame, sent)
        assert has_cells(arrived, table, layout), number
        if layout not in ("split", "tight") and has_cells(guessed := pd.DataFrame(sent), table, layout):
            assert arrived.dtypes.equals(guessed.dtypes), number


@pytest.mark.parametrize(
    ("cells", "dtype"),
    [
        ([1, None], "float64"),
        ([2**60, None], "float64"),
        ([ID, None], "Int64"),
        ([ID, float("nan")], "Int64"),
        ([2**63 + 1, None], "UInt64"),
        ([ID, 0.5], "object"),
    ],
)
def test_only_a_rounded_column_gets_another_dtype(cells: list[Any], dtype: str) -> None:
    tight = LAYOUTS["tight"]({"a": [1, 2]}) | {"index": cells}
    for column in (
        received(pd.DataFrame, {"user": cells})["user"],
        received(pd.DataFrame, cells)[0],
        received(pd.Series, cells),
        received(pd.Series, dict(zip("xy", cells, strict=True))),
        received(pd.Series, {"name": "user", "index": [3, 4], "data": cells}),
        received(pd.Index, cells),
        received(pd.DataFrame, tight).index,
    ):
        assert (column.dtype, column.tolist()[0]) == (dtype, cells[0])


def test_undocumented_layouts_that_were_right_stay() -> None:
    named_like_split = {"columns": ["a", "b"], "index": [1, 2], "data": [3, 4]}
    for sent in ([1, 2, 3], [], {}, [{}], {"a": [1, 2], "b": 5}, [None, {"a": 1}], named_like_split):
        pd.testing.assert_frame_equal(received(pd.DataFrame, sent), pd.DataFrame(sent))
    assert received(pd.DataFrame, [[1, 2], [3]]).fillna(0).to_numpy().tolist() == [[1, 2], [3, 0]]


def test_pandas_keeps_its_guess_for_nulls_and_for_maps_of_rows() -> None:
    assert received(pd.DataFrame, {"a": [None, None]})["a"].dtype == object
    by_row = pd.DataFrame({"a": [1], "b": [2]}, ["x"]).to_dict(orient="index")
    assert received(pd.DataFrame, by_row).to_dict() == {"x": {"a": 1, "b": 2}}


def test_maps_may_have_different_and_very_large_labels() -> None:
    frame = received(pd.DataFrame, {"a": {"2": ID}, "b": {"1": 1, "2": 2}})
    assert (frame["a"][2], frame["b"][2]) == (ID, 2)
    for label in ("8944500102198304826123", str(2**63)):
        assert received(pd.DataFrame, {"a": {label: 1}}).index.tolist() == [label]


@pytest.mark.parametrize(
    ("kind", "sent", "reason"),
    [
        (pd.DataFrame, [[2], {"a": 1}], "only some of its rows are lists"),
        (pd.DataFrame, [["a", "b"], "cd"], "only some of its rows are lists"),
        (pd.DataFrame, {"schema": {"fields": []}, "data": []}, "send only its `data`"),
        (pd.Series, LAYOUTS["tight"]({"a": [1], "b": [2]}), "it has 2 columns"),
        (pd.Index, {"a": 1}, "expected a list, got a map"),
    ],
)
def test_a_layout_that_would_lose_cells_is_rejected(kind: Any, sent: Any, reason: str) -> None:
    with pytest.raises(Invalid, match=reason):
        received(kind, sent)


def test_a_result_that_is_no_table_yet_keeps_its_cells() -> None:
    @tool
    def users() -> pd.DataFrame:
        rows: Any = [{"id": ID}, {}]
        return rows

    for typed_results in (False, True):
        with testing.connect([users], typed_results=typed_results) as client:
            assert client.call(users).value["id"][0] == ID
            assert client.submit(users).result()["id"][0] == ID


SALES = pd.DataFrame({"day": pd.to_datetime(["2027-01-04", None]), "id": pd.array([ID, None])})


class Report(pydantic.BaseModel, arbitrary_types_allowed=True):
    title: str
    sales: pd.DataFrame
    parts: list[pd.Series | None] = []


@dataclasses.dataclass
class Checked:
    sales: pd.DataFrame

    def __post_init__(self) -> None:
        assert len(self.sales) == 2


@pytest.mark.parametrize("typed_results", [False, True])
def test_models_may_contain_tables(typed_results: bool) -> None:
    @tool
    def report() -> tuple[Report, Checked]:
        return Report(title="a", sales=SALES, parts=[None, SALES["id"]]), Checked(SALES.assign(x=[0.5, None]))

    @tool
    def first_id(given: Report) -> int:
        return int(given.sales["id"][0])

    with testing.connect([report, first_id], typed_results=typed_results) as client:
        model, checked = client.call(report).value
        pd.testing.assert_frame_equal(model.sales, SALES)
        pd.testing.assert_series_equal(model.parts[1], SALES["id"])
        pd.testing.assert_frame_equal(checked.sales, SALES.assign(x=[0.5, None]))
        assert client.call(first_id, given=model).value == ID
        assert client.call("first_id", given={"title": "a", "sales": [{"id": ID}, {}]}).value == ID
