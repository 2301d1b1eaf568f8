"""The idempotency keys of steps whose arguments vary, and of nested steps. Also the rules of earlier jobs."""

import asyncio
import contextlib
import uuid

import pytest

from snakepit import RetryLater, Session, current_job, durable, errors, step, testing, workflow
from tests.tools import test_steps
from tests.tools.test_steps import postpone_once, result_of

marks = test_steps.marks


@pytest.mark.parametrize("is_finished", [False, True])
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("ignore", [(), ("token",)])
def test_a_retry_with_other_arguments_gets_no_second_key(is_finished, is_async, ignore):
    keys = set()

    def charge(amount, token):
        keys.add(current_job().idempotency_key)
        if not is_finished:
            postpone_once()

    async def charge_async(amount, token):
        charge(amount, token)

    async def run():
        with contextlib.suppress(errors.Refused):
            result = step(charge_async if is_async else charge, ignore=ignore)(100, uuid.uuid4().hex)
            if is_async:
                await result
        postpone_once()

    with (
        contextlib.nullcontext()
        if ignore
        else pytest.raises(errors.ToolError, match="got no idempotency key")
    ):
        result_of(run)
    assert len(keys) == 1


@pytest.mark.parametrize("failing", [0, 2, 9, 10, 12])
def test_a_loop_over_the_remaining_items_resumes_at_its_failure(failing):
    unpaid, keys = list(range(14)), set()

    @step
    def charge(customer):
        keys.add(current_job().idempotency_key)
        if customer == failing:
            postpone_once()
        unpaid.remove(customer)

    def run():
        for customer in unpaid.copy():
            charge(customer)

    result_of(run)
    assert (unpaid, len(keys)) == ([], 14)


def test_a_replayed_step_stands_for_the_calls_inside_it():
    pay = step(lambda: current_job().idempotency_key, name="pay")
    order = step(lambda number: pay(), name="order")

    def run():
        first = order(1)
        postpone_once()
        return [first, order(2)]

    assert len(set(result_of(run))) == 2


@pytest.mark.parametrize("count", [1000, 1001])
def test_reading_keys_does_not_lower_the_limit_of_steps(count):
    pay = step(lambda: current_job().idempotency_key, name="pay")

    def run():
        return len({pay() for _ in range(count)})

    with pytest.raises(errors.ToolError, match="the limit") if count > 1000 else contextlib.nullcontext():
        assert result_of(run) == count


@pytest.mark.parametrize("is_new", [True, False])
def test_nested_calls_in_a_workflow_have_their_own_keys_in_all_tries(is_new, marks):
    marks.update(dict.fromkeys(range(9), is_new))
    tries = []

    @step(ignore=["token"])
    async def pay(customer, client, token):
        await asyncio.sleep(0)
        return current_job().idempotency_key

    @step(retries=1, retry_delay_s=0)
    async def pay_all():
        keys = await asyncio.gather(*(pay(customer, object(), uuid.uuid4().hex) for customer in "aba"))
        tries.append([current_job().idempotency_key, *keys])
        if len(tries) == 1:
            raise RetryLater(0)

    @workflow
    async def run():
        await pay_all()

    with testing.connect([run]) as client:
        client.create_session("s").submit("run")
        client.run_jobs(advance_s=60)
    assert (len(set(tries[0])), tries[1]) == (4 if is_new else 1, tries[0])


def test_a_job_without_safe_defaults_waits_and_retries_as_it_began(marks):
    marks.update(dict.fromkeys(range(9), False))
    runs = []

    @durable
    def child():
        runs.append(1)
        if len(runs) == 1:
            raise ConnectionError

    @durable
    def janitor(session: Session):
        session.job("child").retry()

    @workflow
    def parent(session: Session):
        session.wait_for([session.submit("child")], by="ops-*", timeout_s=60)

    with testing.connect([child, janitor, parent]) as client:
        session = client.create_session("s")
        failed = session.submit("child", job_name="child")
        client.run_jobs()
        with pytest.raises(errors.Refused, match="was not retried"):
            failed.retry()
        for tool in ("janitor", "parent"):
            session.submit(tool).result()
    assert len(runs) == 3
