"""What steps store for tables, and which changes of tables a job shows."""

import dataclasses
import datetime as dt
import warnings
from typing import Any

import pandas as pd
import polars as pl
import pydantic
import pytest

from snakepit import Session, durable, step, testing, tool, workflow
from snakepit.worker._jobs._step_values import SNAPSHOT, StepValues
from tests.support.json_tables import ID
from tests.support.tables import table_warnings

USERS = pd.DataFrame({"id": pd.array([ID, None]), "day": pd.to_datetime(["2027-01-04"] * 2)})
PRICES = [{"price": 10}] * 100 + [{"price": 19.99}] * 100


class Report(pydantic.BaseModel, arbitrary_types_allowed=True):
    users: pd.DataFrame


@dataclasses.dataclass
class Checked:
    users: pd.DataFrame

    def __post_init__(self) -> None:
        assert len(self.users) == 2


def job_warnings(path: str, kind: Any, value: Any, seen: list[Any] | None = None) -> list[str]:
    """The warnings of a job that gets a value from a step or from a child."""

    def load() -> kind:
        return value

    as_step, as_tool = (step(load), None) if path == "step" else (None, tool(load))

    def use(session: Session) -> None:
        got = as_step() if as_step else session.submit(load).result()
        (seen if seen is not None else []).append(got)

    tools: list[Any] = [durable(use)] if as_step else [workflow(use), as_tool]
    with testing.connect(tools, typed_results=False) as client, warnings.catch_warnings():
        warnings.simplefilter("ignore", RuntimeWarning)
        (job := client.create_session("s").submit("use")).result()
        return job.status().reason.split("warning: ")[1:]


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Report, Report(users=USERS)),
        (list[Report], [Report(users=USERS)]),
        (Checked, Checked(USERS)),
        (pd.DataFrame, pd.DataFrame({"x": [1]}, [2**70])),
        (pd.DataFrame, [{"a": 1}, None]),
        (pl.DataFrame, {"price": [10, 19.99]}),
        (pl.Series, pd.Series([1, 2])),
    ],
)
def test_a_step_stores_a_snapshot_of_what_0_9_cannot_read_as_json(kind: Any, value: Any) -> None:
    def load() -> kind:
        return value

    stored, delivered = StepValues(load, "load", converts=True).encode(value)
    assert stored.value.type_url == SNAPSHOT
    assert delivered is value


def test_a_step_with_a_model_warns_only_of_its_replay() -> None:
    [warning] = job_warnings("step", Report, Report(users=USERS))
    assert "load arrives as a dict" in warning


def test_a_table_in_the_model_of_a_child_arrives_intact() -> None:
    seen: list[Any] = []
    assert not job_warnings("child", Report, Report(users=USERS), seen)
    pd.testing.assert_frame_equal(seen[-1].users, USERS)


@pytest.mark.parametrize("path", ["step", "child"])
@pytest.mark.parametrize(
    ("kind", "value", "column"),
    [
        (pl.DataFrame, PRICES, "price"),
        (tuple[pl.DataFrame, pl.DataFrame], (pl.DataFrame({"a": [1]}), PRICES), "price"),
        (pd.DataFrame, [{"id": ID}, {"id": None}], "id"),
        (pd.DataFrame, pd.DataFrame({"n": pd.array([1, None]), "small": pd.array([1, 2], "int32")}), "n"),
        (pl.DataFrame, pl.DataFrame({"day": [dt.date(2027, 1, 4)]}).group_by("day").len(), "day"),
        (pl.DataFrame, pl.DataFrame({"days": [[dt.date(2027, 1, 4)]]}), "days"),
    ],
)
def test_a_job_names_the_columns_whose_cells_change(path: str, kind: Any, value: Any, column: str) -> None:
    [warning] = job_warnings(path, kind, value)
    assert f"as JSON: column '{column}'; hint" in warning


@pytest.mark.parametrize("path", ["step", "child"])
@pytest.mark.parametrize(
    "table",
    [
        USERS.iloc[:0],
        pd.DataFrame({"a": [1]}, dtype="int32"),
        pd.DataFrame({"a": ["x", None]}, dtype="category"),
        pd.DataFrame({"a": [1]}, pd.Index([7], "int32")),
        pd.Series(["x", None], dtype="string"),
        pl.DataFrame({"a": ["x", "x"]}).group_by("a").len(),
        pl.DataFrame(schema={"day": pl.Date}),
        pl.Series([None], dtype=pl.Date),
        pl.Series([{"Date": 1}], dtype=pl.Struct({"Date": pl.Int8})),
    ],
)
def test_only_the_log_has_a_change_of_dtypes_that_keeps_the_cells(path: str, table: Any) -> None:
    with table_warnings() as logged:
        assert not job_warnings(path, type(table), table)
    assert logged
