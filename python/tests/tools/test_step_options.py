"""The options of a step in a job that is no workflow."""

import asyncio

import pytest

from snakepit import Session, Transaction, current_job, errors, step, testing
from tests.support.waiting import WAIT_S
from tests.tools.test_steps import postpone_once, result_of


def flaky(keys, failures):
    keys.append(current_job().idempotency_key)
    if len(keys) <= failures:
        raise ConnectionError("down")


def finished(tool, **options):
    with testing.connect([tool]) as client:
        session = client.create_session("s")
        job = session.submit(tool.__name__, **options)
        client.run_jobs(advance_s=3600)
        return job.status(), dict(session)


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(("failures", "state"), [(2, "succeeded"), (3, "failed")])
def test_retries_replace_those_of_the_job_and_replay_nested_steps(is_async, failures, state):
    keys, reserved = [], []

    def pay():
        step(lambda: reserved.append(1), name="reserve")()
        flaky(keys, failures)

    async def pay_async():
        pay()

    async def run():
        result = step(pay_async if is_async else pay, retries=2, retry_delay_s=3600)()
        return await result if is_async else result

    status, _ = finished(run, retries=5)
    assert (status.state, status.attempt, keys, reserved) == (state, 1, [keys[0]] * 3, [1])


def test_a_try_that_has_written_is_left_to_the_retries_of_the_job():
    keys = []

    def run(session: Transaction):
        @step(retries=3)
        def pay():
            session.add("paid")
            flaky(keys, 1)

        pay()

    def plain(session: Session):
        run(session)

    status, variables = finished(run, retries=1)
    assert (status.attempt, variables) == (2, {"paid": 1})
    keys.clear()
    status, variables = finished(plain)
    assert (status.state, variables) == ("failed", {"paid": 1})


def test_a_delay_alone_applies_to_the_retry_of_the_job():
    def run():
        step(lambda: flaky([], 1), name="pay", retry_delay_s=7200)()

    status, _ = finished(run, retries=1)
    assert (status.state, status.attempt) == ("waiting", 1)


def test_a_timeout_fails_one_try():
    delays = [0, WAIT_S]

    @step(timeout_s=0.05, retries=1)
    async def slow():
        await asyncio.sleep(delays.pop())
        return "done"

    assert (result_of(slow), delays) == ("done", [])


def test_options_that_cannot_work_are_refused_before_the_step_runs():
    runs = []

    def run():
        step(lambda: runs.append(1), name="slow", timeout_s=1)()

    def tokens():
        yield 1

    with pytest.raises(errors.ToolError, match="timeout_s can't interrupt a sync step"):
        result_of(run)
    assert not runs
    with pytest.raises(errors.Invalid, match="is a generator"):
        step(tokens, retries=1)


def test_an_ignored_argument_may_differ_in_a_replay():
    runs = []

    @step(ignore=["client", "at"])
    def pay(amount, client, at):
        runs.append(at)

    def run():
        pay(5, object(), current_job().attempt)
        postpone_once()

    result_of(run)
    assert runs == [1]
