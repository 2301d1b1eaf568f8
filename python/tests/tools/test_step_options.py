"""The options of a step in a job that is no workflow."""

import asyncio
import threading

import pytest

from snakepit import Session, Transaction, current_job, errors, step, testing
from tests.support.waiting import WAIT_S, wait_until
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
@pytest.mark.parametrize(("failures", "attempt"), [(2, 1), (4, 2)])
def test_retries_precede_those_of_the_job_and_replay_nested_steps(is_async, failures, attempt):
    keys, reserved = [], []

    def pay():
        step(lambda: reserved.append(1), name="reserve")()
        flaky(keys, failures)

    async def pay_async():
        pay()

    async def run():
        result = step(pay_async if is_async else pay, retries=2, retry_delay_s=1800)()
        return await result if is_async else result

    status, _ = finished(run, retries=5)
    assert (status.state, status.attempt, keys, reserved) == (
        "succeeded",
        attempt,
        [keys[0]] * (failures + 1),
        [1],
    )


@pytest.mark.parametrize("kind", [Session, Transaction])
def test_a_try_that_has_assigned_a_variable_is_retried(kind):
    keys = []

    def run(session: kind):
        @step(retries=3)
        def pay():
            session["status"] = "calling"
            flaky(keys, 1)

        pay()

    status, variables = finished(run)
    assert (status.state, status.attempt, variables) == ("succeeded", 1, {"status": "calling"})


@pytest.mark.parametrize(
    "write", [lambda it: it.add("paid"), lambda it: it.update({"paid": it.get("paid", 0) + 1})]
)
def test_a_try_that_has_updated_the_transaction_is_left_to_the_retries_of_the_job(write):
    keys = []

    def run(session: Transaction):
        @step(retries=3)
        def pay():
            write(session)
            flaky(keys, 1)

        pay()

    with pytest.warns(match="was not retried, because that would repeat its changes"):
        status, variables = finished(run, retries=1)
    assert (status.attempt, variables) == (2, {"paid": 1})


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


@pytest.mark.parametrize("kind", [Session, Transaction])
def test_a_sync_try_is_abandoned_at_its_timeout(kind):
    released, tries, refusals = threading.Event(), [], []

    def run(session: kind):
        @step(timeout_s=0.5, retries=1)
        def slow():
            tries.append(current_job().idempotency_key)
            if len(tries) == 1:
                released.wait(WAIT_S)
                with pytest.raises(errors.Refused, match="exceeded its timeout"):
                    session["late"] = True
                refusals.append(1)
            else:
                session["done"] = True

        slow()
        released.set()
        wait_until(lambda: refusals)

    status, variables = finished(run)
    assert (status.state, variables, tries) == ("succeeded", {"done": True}, [tries[0]] * 2)


def test_a_generator_with_options_runs_with_a_warning(caplog):
    @step(retries=1, timeout_s=1)
    def tokens():
        yield 1

    def run():
        return list(tokens())

    assert result_of(run) == [1]
    assert "no effect on the generator step" in caplog.text


def test_calls_that_differ_in_an_ignored_argument_share_no_result():
    runs = []

    @step(each_call=False, ignore=["prompt", "client"])
    def ask(prompt, client):
        runs.append(prompt)
        return prompt.upper()

    def run():
        answers = [ask(prompt, object()) for prompt in "aba"]
        postpone_once()
        return answers

    assert (result_of(run), runs) == (["A", "B", "A"], ["a", "b"])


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
