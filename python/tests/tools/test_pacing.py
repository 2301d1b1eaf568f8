"""Rates, `RetryLater` and steps, without a node."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from snakepit import durable, errors, step, testing
from tests.jobs import pacing_tools


@pytest.mark.parametrize(
    "rate", ["", "600", "0/s", "-1/s", "1.5/s", "1/d", "1/min", "9999999999/h", 600, True]
)
def test_a_bad_rate_is_explained(rate: Any) -> None:
    with pytest.raises(errors.Invalid, match='for example "600/m"'):
        durable(rate=rate)


def test_a_postponement_follows_the_clock_of_the_test() -> None:
    with testing.connect(pacing_tools) as client:
        session = client.create_session("s")
        job = session.submit("patient", seconds=None)
        assert [client.run_jobs(advance_s=seconds) for seconds in (0, 1, 1, 1)] == [1, 1, 0, 1]
        assert (job.result(), session["attempts"]) == (3, [3])
        endless = session.submit("impatient")
        assert client.run_jobs(advance_s=10_000) == 1001
        assert endless.status().state == "failed"


@pytest.mark.parametrize("tool", ["research", "research_async"])
def test_steps_survive_a_retry(tool: str, tmp_path: Path) -> None:
    with testing.connect(pacing_tools) as client:
        job = client.create_session("s").submit(tool, outside=str(tmp_path))
        with pytest.raises(errors.ToolError, match="ConnectionError"):
            job.result()
        (tmp_path / "open").touch()
        assert job.retry().result() == "secret answer to b"
        assert pacing_tools.paid(str(tmp_path)) == ["a", "b"]


def test_the_stream_of_a_tool_with_a_rate_is_a_job() -> None:
    with testing.connect(pacing_tools) as client:
        stream = client.stream("hourly")
        assert (next(stream), bool(stream.job_id)) == (1, True)


def test_the_key_of_a_step_has_its_name_and_the_values_of_its_arguments() -> None:
    runs: list[Any] = []

    def note(value: Any) -> None:
        runs.append(value)

    def run() -> None:
        for value in (1, "1", True, b"1", {"a": 1, "b": 2}, {"b": 2, "a": 1}, 1):
            step(note)(value)
        step(note, name="other")(1)

    with testing.connect([run]) as client:
        client.submit("run").result()
    assert runs == [1, "1", True, b"1", {"a": 1, "b": 2}, 1]


def test_a_first_run_gives_the_value_of_a_replay() -> None:
    same = step(lambda value: value, name="same")
    assert [same(value) for value in (None, b"", (1, 2.0))] == [None, b"", [1, 2.0]]
    assert same({"x": np.ones(2, np.float32)})["x"].dtype == np.float32


def test_mistakes_with_steps_are_explained() -> None:
    def items() -> Iterator[int]:
        yield 1

    def wrong(value: Any) -> int:
        return "text"  # type: ignore[return-value]

    class Model:
        def ask(self) -> int:
            return id(self)

    model = Model()
    assert step(model.ask, name="gpt")() == id(model)
    for mistake, text in [
        (lambda: step(Model.ask), "is a method"),
        (lambda: step(Model.ask, name="ask"), "is a method"),
        (lambda: step(model.ask), "is a method"),
        (lambda: step(lambda: 1), "has no name"),
        (lambda: step("name"), "not a function"),  # type: ignore[call-overload]
        (lambda: step(items), "is a generator"),
        (lambda: step(wrong)(object()), "argument value of the step"),
        (lambda: step(wrong)(1), "the result of the step"),
    ]:
        with pytest.raises(errors.Invalid, match=text):
            mistake()
