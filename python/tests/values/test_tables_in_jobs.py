"""The tables of jobs that began before 0.11.0 stay as they were, because stored steps are found by them."""

from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pydantic
import pytest

from snakepit import Session, durable, step, testing, tool, workflow
from snakepit._running import current
from snakepit._testing._worker import Worker
from tests.support.json_tables import ID
from tests.support.tables import Paths

VISITS = pd.DataFrame({"day": pd.to_datetime(["2026-01-01"]), "id": pd.array([None], "Int64")}, ["90210"])
GUESSED = pd.DataFrame({"day": ["2026-01-01T00:00:00"], "id": [None]}, [90210])


def mark_jobs(monkeypatch: pytest.MonkeyPatch, *, is_earlier: bool) -> None:
    """Give each attempt the marks that a node gives the first one of a job."""
    run = Worker.run

    def run_marked(self: Worker, request: Any, call_id: str, job: Any = None, *rest: Any) -> Any:
        if job is not None:
            job.safe_defaults, job.stored_steps = not is_earlier, 0
        return run(self, request, call_id, job, *rest)

    monkeypatch.setattr(Worker, "run", run_marked)


@pytest.fixture
def earlier(monkeypatch: pytest.MonkeyPatch) -> None:
    mark_jobs(monkeypatch, is_earlier=True)


def send(kind: Any, path: str, value: Any) -> Any:
    paths = Paths(kind)
    with paths.client:
        return paths.send(path, value)


@pytest.mark.usefixtures("earlier")
@pytest.mark.parametrize("path", ["step", "child job"])
def test_an_earlier_job_gets_the_guess_of_the_library(path: str) -> None:
    pd.testing.assert_frame_equal(send(pd.DataFrame, path, VISITS), GUESSED)
    assert send(pd.DataFrame, path, [{"id": ID}, {"id": None}])["id"].dtype == "float64"
    assert send(pl.Series, path, pl.Series([1], dtype=pl.Int8)).dtype == pl.Int64


@pytest.mark.usefixtures("earlier")
def test_an_earlier_job_gets_only_the_types_of_an_entire_argument() -> None:
    pd.testing.assert_frame_equal(send(pd.DataFrame, "job argument", VISITS), VISITS)
    seen: list[pd.DataFrame] = []

    def take(tables: list[pd.DataFrame]) -> None:
        seen.extend(tables)

    with testing.connect([take]) as client:
        client.submit(take, tables=[VISITS]).result()
    pd.testing.assert_frame_equal(seen[0], GUESSED)


class Report(pydantic.BaseModel, arbitrary_types_allowed=True):
    visits: pd.DataFrame
    counts: np.ndarray


@pytest.mark.usefixtures("earlier")
def test_an_earlier_job_gets_the_exact_pandas_table_in_a_model() -> None:
    seen: list[Report] = []

    @tool
    def report() -> Report:
        return Report(visits=VISITS, counts=np.ones(1, "uint8"))

    @workflow
    def parent(session: Session) -> None:
        seen.append(session.submit(report).result())

    with testing.connect([report, parent]) as client:
        client.create_session("s").submit(parent).result()
    pd.testing.assert_frame_equal(seen[-1].visits, VISITS)
    assert seen[-1].counts.dtype == "int64"


@pytest.mark.parametrize("is_earlier", [False, True])
def test_only_an_earlier_job_stores_a_marker_for_a_corrected_table(
    is_earlier: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    mark_jobs(monkeypatch, is_earlier=is_earlier)
    has_marker = []

    @step
    def pay(user: int) -> int:
        return user

    @durable
    def pay_first(users: pd.DataFrame) -> int:
        call: Any = current.get()
        has_marker.append(call.steps.stored.marker is not None)
        return pay(int(users["id"][0]))

    with testing.connect([pay_first]) as client:
        job = client.submit("pay_first", users={"id": [ID, None]})
        assert job.result() == ID
        assert has_marker == [is_earlier]
