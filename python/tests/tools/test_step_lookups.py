"""A step skips its lookup only if the node could neither find a result nor refuse the attempt."""

from __future__ import annotations

import asyncio
import contextlib
import math
from typing import Any

import pytest

from snakepit import step
from snakepit._proto.session_v1_pb2 import GetStepResponse, StepResult
from snakepit._proto.worker_v1_pb2 import JobAttempt
from snakepit._running import current
from snakepit._testing._stored_job import Stored
from snakepit._testing._worker import Worker
from snakepit.worker._calls import _stored_steps
from snakepit.worker._calls._stored_steps import StoredSteps
from tests.tools.test_steps import counted, postpone_once, result_of


@pytest.fixture(autouse=True)
def requests(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Let the in-memory node count steps like a real one, and record its requests as Get and Put."""
    sent: list[str] = []
    keys: set[bytes] = set()
    answer_step, run = Stored.answer_step, Worker.run

    def record(job: Stored, request: Any) -> Any:
        sent.append(type(request).__name__.removesuffix("StepRequest"))
        response = answer_step(job, request)
        keys.update(job.steps)
        return response

    def run_counted(worker: Worker, request: Any, call_id: str, job: JobAttempt, stop: Any) -> Any:
        job.stored_steps = len(keys)
        return run(worker, request, call_id, job, stop)

    monkeypatch.setattr(Stored, "answer_step", record)
    monkeypatch.setattr(Worker, "run", run_counted)
    monkeypatch.setattr(_stored_steps, "FRESH_S", math.inf)
    return sent


def test_only_stored_steps_are_looked_up(requests: list[str]) -> None:
    use = counted([], each_call=False)

    def run() -> list[int]:
        results = [use("a"), use("b")]
        postpone_once()
        return [*results, use("c"), use("c"), use("a")]

    assert result_of(run) == [1, 2, 3, 3, 1]
    assert requests == ["Put", "Put", "Get", "Get", "Put", "Get", "Get"]


def test_repeats_and_new_steps_do_not_count_as_earlier_ones() -> None:
    runs: list[str] = []
    use = counted(runs, each_call=False)

    def run() -> None:
        for name in "aaccb" if runs else "ab":
            use(name)
        postpone_once()

    result_of(run)
    assert runs == ["a", "b", "c"]


@pytest.mark.parametrize("doubt", ["cancel", "end", "failure", "fork", "pause"])
def test_a_doubt_causes_a_lookup(doubt: str, requests: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    def run() -> None:
        call: Any = current.get()
        match doubt:
            case "cancel":
                call.requested_stop = ("Cancelled", "")
            case "end":
                call.thread = 0
            case "failure":
                with contextlib.suppress(ZeroDivisionError):
                    step(lambda: 1 / 0, name="divide")()
            case "fork":
                _stored_steps._stop_counting()
            case _:
                monkeypatch.setattr(_stored_steps, "FRESH_S", 0)
        counted([])("a")

    result_of(run)
    assert requests == ["Get", "Put"]


def test_a_run_without_a_count_of_steps_asks_its_node() -> None:
    assert next(StoredSteps(JobAttempt(), 0).get(b"a"), None) is not None


def test_a_write_without_a_response_may_commit_at_any_time() -> None:
    steps = StoredSteps(JobAttempt(stored_steps=0), 0)
    next(steps.put(b"a", "use", StepResult()))
    for _ in range(2):
        lookup = steps.get(b"a")
        next(lookup)
        with pytest.raises(StopIteration):
            lookup.send(GetStepResponse())


def test_a_pending_cancellation_precedes_the_step() -> None:
    runs: list[str] = []

    @step
    async def charge() -> None:
        runs.append("charge")

    async def run() -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await charge()

    result_of(run)
    assert runs == []


def test_a_failed_sibling_cancels_a_step_before_it_runs() -> None:
    runs: list[str] = []

    @step
    async def charge() -> None:
        runs.append("charge")

    async def fail() -> None:
        raise ValueError

    async def both() -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(charge())
            tasks.create_task(fail())

    async def run() -> None:
        with pytest.raises(ExceptionGroup):
            await both()

    result_of(run)
    assert runs == []
