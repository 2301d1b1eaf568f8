"""Everyday behaviour that the random programs don't generate, also with third-party libraries."""

import asyncio
import dataclasses
import gc
import sys
from datetime import date

import anyio
import pytest
import tenacity

from snakepit import AsyncSession, RetryLater, Session, Transaction, durable, sleep, step, testing, workflow
from snakepit.errors import Refused, ToolError
from tests.workflows import test_guards
from tests.workflows.programs import Declined
from tests.workflows.test_failures import replayed
from tests.workflows.test_guards import DAY, do, do_async, done

start = test_guards.start


@pytest.fixture
def finish(start):
    """Runs a function as a workflow, through all waits of up to a minute."""

    def run(function, **options):
        job = start(function, **options)
        for _ in range(6):
            start.client.run_jobs(advance_s=60)
        return job.result()

    return run


@step
async def check(n):
    if do(n) < 0:
        raise Declined(code=n)
    return n


@step
async def hang():
    await asyncio.sleep(DAY)


@dataclasses.dataclass
class Parcel:
    due: date


@pytest.mark.parametrize("value", [None, False, "", [], {"a": [{"b": None}]}, "x" * 300_000], ids=type)
def test_values_pass_through_steps_and_children(finish, value):
    def run(session: Session, given: list | None = None):
        if given:
            return given[0]
        results = [do(value), session.submit("run", given=[value]).result()]
        sleep(1)
        return results

    assert (finish(run), done) == ([value, value], [value])


def test_a_result_keeps_its_annotated_type(finish):
    @step
    def find() -> Parcel:
        return Parcel(date(2030, 1, 2))

    def run():
        parcel = find()
        sleep(1)
        return parcel.due.year

    assert finish(run) == 2030


@pytest.mark.parametrize(
    ("options", "retry", "tries"), [({}, True, 1), ({"retries": 2}, True, 3), ({"retries": 2}, False, 1)]
)
def test_a_step_retries_only_if_the_workflow_and_the_exception_allow_it(finish, options, retry, tries):
    @step
    def fail():
        error = Declined(code=do(1))
        error.retry = retry
        raise error

    with pytest.raises(ToolError, match="Declined"):
        finish(lambda: fail(), **options)  # noqa: PLW0108
    assert len(done) == tries


def test_the_failure_of_a_child_can_be_caught_and_raised_again(finish):
    def run(session: Session, is_child: bool = False):
        if is_child:
            raise Declined(code=do(7))
        try:
            session.submit("run", is_child=True).result()
        except ToolError as error:
            sleep(1)
            do(error.type)
            raise

    with pytest.raises(ToolError, match="declined with 7"):
        finish(run)
    assert done == [7, "Declined"]


@pytest.mark.parametrize("value", [None, 0, {"sizes": [1, 2]}])
def test_questions_are_answered_or_expire_while_the_workflow_sleeps(start, value):
    async def run(session: AsyncSession):
        asked = [asyncio.create_task(session.ask(n, by="*", timeout_s=60, default="late")) for n in range(3)]
        await asyncio.sleep(DAY)
        return [(await answer).value for answer in asked]

    job = start(run)
    ids = {question.value: question.id for question in job.status().questions}
    job.answer(ids[2], value)
    job.answer(ids[0], "first")
    start.client.run_jobs(advance_s=DAY)
    assert job.result() == ["first", "late", value]


def test_a_timeout_ends_polling(start):
    @step
    async def poll():
        raise RetryLater(do(100))

    async def run():
        await asyncio.wait_for(poll(), 280)

    job = start(run)
    for _ in range(40):
        start.client.run_jobs(advance_s=10)
    assert (job.status().error.type, len(done)) == ("TimeoutError", 3)


@pytest.mark.parametrize(
    ("items", "expected"),
    [([], []), ([1, -1], [1, -1]), ([1, -1, 2, 3], [1, -1, 2]), ([-1, 1, -2, 3], [-1, 1, -2])],
)
def test_a_batch_ends_after_two_successes_or_two_failures(finish, items, expected):
    async def check_later(index, item):
        await asyncio.sleep(index * 50)
        return await check(item)

    async def run():
        tasks = [asyncio.create_task(check_later(*pair)) for pair in enumerate(items)]
        good, bad = [], []
        for result in asyncio.as_completed(tasks):
            try:
                good.append(await result)
            except Declined as error:
                bad.append(error.code)
            if 2 in (len(good), len(bad)):
                break
        for task in tasks:
            task.cancel()
        await asyncio.sleep(100)
        return sorted(good + bad)

    assert (finish(run), done) == (sorted(expected), expected)


def test_a_limited_group_starts_nothing_after_a_failure(finish):
    async def run():
        limit = asyncio.Semaphore(1)

        async def limited(item):
            async with limit:
                await check(item)

        async with asyncio.TaskGroup() as group:
            for item in (1, -1, 2):
                group.create_task(limited(item))

    with pytest.raises(ToolError):
        finish(run)
    assert done == [1, -1]


def test_anyio_cancels_a_running_step(finish):
    async def run():
        try:
            async with anyio.create_task_group() as group:
                group.start_soon(hang)
                group.start_soon(check, -1)
        except* Declined:
            await anyio.sleep(1)
            await do_async("fallback")

    finish(run)
    assert done == [-1, "fallback"]


def test_a_busy_task_neither_starves_a_step_nor_runs_into_a_timeout(start):
    async def run():
        async with asyncio.timeout(DAY):
            task = asyncio.create_task(do_async(1))
            for _ in range(5000):
                await asyncio.sleep(0)
            return task.result()

    assert start(run).result() == 1


def test_an_endless_busy_loop_blocks_the_job(start, monkeypatch):
    monkeypatch.setattr("snakepit.worker._workflows._loop._BUSY_TURNS_MAX", 3)

    async def run():
        while True:  # noqa: ASYNC110
            await asyncio.sleep(0)

    with pytest.raises(Refused, match="busy loop"):
        start(run)


@pytest.mark.parametrize("is_in_cycle", [False, True])
def test_an_abandoned_async_generator_cleans_up_once(finish, is_in_cycle):
    async def pages():
        try:
            yield 1
        finally:
            await do_async("close")
            await do_async("release")

    async def run():
        holder = [pages()]
        holder.append(holder if is_in_cycle else None)
        await anext(holder[0])
        await asyncio.sleep(1)
        del holder
        gc.collect(1)
        await asyncio.sleep(60)
        await do_async("end")

    finish(run)
    assert done == (["end", "close", "release"] if is_in_cycle else ["close", "release", "end"])


@pytest.mark.parametrize("is_in_cycle", [False, True])
def test_a_suspension_never_runs_the_cleanup_of_a_generator(start, is_in_cycle, monkeypatch):
    ignored = set()
    monkeypatch.setattr(sys, "unraisablehook", lambda it: ignored.add(it.exc_type))

    def machines():
        try:
            yield do("create")
        finally:
            do("delete")

    def run():
        gc.collect(1)
        holder = [machines()]
        holder.append(holder if is_in_cycle else None)
        for _ in holder[0]:
            sleep(DAY)

    start(run)
    gc.collect()
    assert (done, ignored) == (["create"], {Refused} if is_in_cycle else set())
    start.client.run_jobs(advance_s=DAY)
    assert done == ["create", "delete"]


def test_an_exception_keeps_the_exceptions_in_its_containers():
    member = Declined(code=1)
    member.error_list = [member]
    error = ValueError()
    error.error_dict = {"card": [member]}
    [rebuilt] = replayed(error).error_dict["card"]
    assert (rebuilt.code, rebuilt.error_list) == (1, [rebuilt])


def test_a_retry_error_keeps_its_last_attempt():
    with pytest.raises(tenacity.RetryError) as caught:
        tenacity.Retrying(stop=tenacity.stop_after_attempt(2))(int, "x")
    attempt = replayed(caught.value).last_attempt
    assert (attempt.attempt_number, type(attempt.exception())) == (2, ValueError)


def test_an_atomic_job_submits_a_workflow() -> None:
    @workflow
    def child() -> str:
        return "done"

    @durable
    def parent(session: Transaction) -> None:
        session.submit("child", job_name="child")

    with testing.connect([parent, child]) as client:
        session = client.create_session("s")
        session.submit("parent").result()
        assert session.job("child").result() == "done"
