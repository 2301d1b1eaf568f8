"""Rates, `RetryLater` and steps, without a node."""

from __future__ import annotations

import asyncio
import pickle
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from snakepit import RetryLater, current_job, durable, errors, step, testing
from snakepit._running import _warned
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
        assert job.retry(force=True).result() == "secret answer to b"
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
            step(note, each_call=False)(value)
        step(note, name="other", each_call=False)(1)

    with testing.connect([run]) as client:
        client.submit("run").result()
    assert runs == [1, "1", True, b"1", {"a": 1, "b": 2}, 1]


def test_a_first_run_gives_the_value_of_a_replay() -> None:
    same = step(lambda value: value, name="same")
    assert [same(value) for value in (None, b"", (1, 2.0))] == [None, b"", (1, 2.0)]
    assert same({"x": np.ones(2, np.float32)})["x"].dtype == np.float32


def test_mistakes_with_steps_are_explained() -> None:
    def wrong(value: Any) -> int:
        return object()  # type: ignore[return-value]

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
        (lambda: step(wrong)(object()), "argument value of the step"),
        (lambda: step(wrong)(1), "the result of the step"),
        (lambda: step(lambda items: items.append(1), name="grow")([]), "changed while it ran"),
    ]:
        with pytest.raises(errors.Invalid, match=text):
            mistake()


def test_defaults_are_part_of_the_key_of_a_step() -> None:
    runs: list[int] = []
    missing = object()

    @step(each_call=False)
    def note(d: dict[str, int], x: int = 1, client: Any = missing) -> None:
        runs.append(x)

    def run() -> None:
        note({"a": 1, "b": 2})
        note(x=1, d={"b": 2, "a": 1}, client=missing)
        note({"a": 1, "b": 2}, 2)

    with testing.connect([run]) as client:
        client.submit("run").result()
    assert runs == [1, 2]


def test_a_step_that_changes_its_arguments_fails_the_job_and_stores_nothing() -> None:
    @step
    async def grow(messages: list[str]) -> None:
        messages.append("answer")

    async def run() -> None:
        await grow([])

    with testing.connect([run]) as client:
        job = client.submit("run", retries=3)
        for _ in range(2):
            assert client.run_jobs(advance_s=100) == 1
            with pytest.raises(errors.SnakepitError, match="changed while it ran"):
                job.result()
            job.retry()


def test_a_step_in_a_thread_without_the_job_warns_once(caplog: pytest.LogCaptureFixture) -> None:
    _warned.clear()
    same = step(lambda value: value, name="same")

    def run() -> None:
        with ThreadPoolExecutor() as executor:
            executor.submit(copy_context().run, same, 0).result()
            assert not caplog.text
            list(executor.map(same, [1, 2]))

    with testing.connect([run]) as client:
        client.submit("run").result()
    assert caplog.text.count("asyncio.to_thread") == 1


def test_a_tool_sees_a_stop_and_a_step_that_saw_it_is_not_stored() -> None:
    @step
    def look() -> bool:
        seen.append(current_job().stopped)
        return seen[-1]

    def run() -> None:
        mine = current_job()
        seen.append(mine.stopped)
        with ThreadPoolExecutor() as executor:
            executor.submit(job.stop).result()
            seen.append(executor.submit(lambda: mine.stopped).result())
        assert look() == look()
        assert pickle.loads(pickle.dumps(mine)) == mine

    seen: list[bool] = []
    with testing.connect([run]) as client:
        job = client.submit("run")
        job.result()
    assert seen == [False, True, True, True]


@pytest.mark.parametrize(("other", "runs"), [(RetryLater(2), [1, 0, 1]), (ValueError(), [1, 0, 0])])
def test_a_group_of_postponements_waits_for_the_longest(other: Exception, runs: list[int]) -> None:
    async def fail(error: Exception) -> None:
        raise error

    async def run() -> None:
        async with asyncio.TaskGroup() as group:
            for error in (RetryLater(), ExceptionGroup("inner", [RetryLater("30")]), other):
                group.create_task(fail(error))

    with testing.connect([run]) as client:
        client.submit("run")
        assert [client.run_jobs(advance_s=seconds) for seconds in (0, 29, 1)] == runs
