"""Where a plain retry resumes. `test_law` covers what happens at any cut."""

import asyncio

import pytest

from snakepit import Session, current_job, step
from snakepit.errors import ToolError
from snakepit.worker._workflows._cuts import Remainder
from snakepit.worker._workflows._model import Entry
from tests.workflows import test_guards
from tests.workflows.test_guards import DAY, do, done

start = test_guards.start


@pytest.fixture
def outage():
    """`pay` fails for the orders in `orders`, and notes its keys."""

    def pay(order):
        pay.keys.setdefault(order, set()).add(current_job().idempotency_key)
        if order in pay.orders:
            raise ConnectionError
        return do(order)

    pay.orders = {1, 2}
    pay.keys = {}
    return pay


def reopen(_remainder, history):
    """The entry that stored journals may have in place of a cut."""
    return Entry("reopen", history.entries[-1].number + 1, history.began_ms)


@pytest.mark.parametrize("plan_retry", [Remainder._plan_retry, reopen])
def test_the_last_failed_step_runs_again_with_its_key(start, outage, plan_retry, monkeypatch):
    monkeypatch.setattr(Remainder, "_plan_retry", plan_retry)
    job = start(lambda: [step(outage)(order) for order in range(3)])
    outage.orders.clear()
    assert (job.retry().result(), done, len(outage.keys[1])) == ([0, 1, 2], [0, 1, 2], 1)


def test_a_fan_out_resumes_within_a_new_timeout(start, outage):
    async def pay(order):
        return outage(order)

    async def run():
        return await asyncio.wait_for(asyncio.gather(*map(step(pay), range(4))), 600)

    job = start(run)
    start.client.run_jobs(advance_s=DAY)
    outage.orders.clear()
    assert (job.retry().result(), sorted(done)) == ([0, 1, 2, 3], [0, 1, 2, 3])


def test_a_parent_follows_the_retry_of_its_child(start, outage):
    def run(session: Session, is_child: bool = False):
        if is_child:
            return step(outage)(1)
        return session.submit("run", job_name="child", is_child=True).result(timeout_s=600)

    job = start(run)
    start.client.run_jobs(advance_s=DAY)
    outage.orders.clear()
    start.session.job("child").retry()
    assert (job.retry().result(), done) == (1, [1])


def test_a_workflow_that_has_compensated_stays_failed(start, outage):
    def run():
        try:
            step(outage)(1)
        finally:
            do("refund")

    job = start(run)
    outage.orders.clear()
    with pytest.raises(ToolError):
        job.retry().result()
    assert done == ["refund"]


def test_a_retry_skips_the_backoff_of_a_cancelled_job(start, outage):
    job = start(lambda: step(outage, retries=1, retry_delay_s=DAY)(1))
    outage.orders.clear()
    job.cancel()
    assert job.retry().result() == 1
