"""The idempotency keys of steps whose arguments vary, and of nested steps. Also the rules of earlier jobs."""

import asyncio
import contextlib
import functools
import uuid
import warnings

import pytest

from snakepit import RetryLater, Session, current_job, durable, errors, step, testing, workflow
from snakepit.worker._workflows._model import Abort, Verdict
from tests.tools import test_steps
from tests.tools.test_steps import postpone_once, result_of

marks = test_steps.marks
# The same function is a durable tool in some cases, and a workflow in others.
pytestmark = pytest.mark.filterwarnings("error:the step", "ignore:the workflow at")

REFUSAL = "got no idempotency key"
WARNING = "got an idempotency key after one of its calls had failed. Nothing is wrong if"
SKIPPED = "got an idempotency key in a retry that left out an earlier call"


def as_step(function, **options):
    """A tool that calls the function as a step with two tries."""

    def run():
        return step(function, retries=1, retry_delay_s=0, **options)()

    return run


def outcome_of(run):
    """The status of a job that succeeds, with time for its retries."""
    with testing.connect([run]) as client:
        job = client.create_session("s").submit("run")
        client.run_jobs(advance_s=60)
        job.result()
        return job.status()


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

    with contextlib.nullcontext() if ignore else pytest.raises(errors.ToolError, match=REFUSAL):
        result_of(run)
    assert len(keys) == 1


@pytest.mark.parametrize("mark", [durable, workflow])
@pytest.mark.parametrize("depth", [0, 1])
def test_a_nested_call_with_other_arguments_gets_no_key_in_the_next_try(mark, depth):
    keys = []
    pay = step(lambda token: keys.append(current_job().idempotency_key), name="pay")
    order = step(lambda token: pay("fixed"), name="order")

    def pay_all():
        (order if depth else pay)(uuid.uuid4().hex)
        raise ConnectionError

    with warnings.catch_warnings(action="ignore"), pytest.raises(errors.ToolError, match=REFUSAL):
        outcome_of(mark(as_step(pay_all)))
    assert len(keys) == 1


def billing(mark, *tries, caught=()):
    """A tool whose step bills other customers in each try and fails in the first, and the keys it uses."""
    keys, remaining = set(), list(tries)
    charge = step(lambda customer: keys.add(current_job().idempotency_key), name="charge")

    def bill():
        for customer in remaining.pop(0):
            with contextlib.suppress(*caught):
                charge(customer)
        if remaining:
            raise ConnectionError

    return mark(as_step(bill)), keys


@pytest.mark.parametrize("mark", [durable, workflow])
@pytest.mark.parametrize(("retry", "warns"), [("dcba", False), ("zab", False), ("cd", True)])
def test_a_retry_of_several_calls_may_start_with_a_new_one(mark, retry, warns):
    run, keys = billing(mark, "ab", retry)
    with warnings.catch_warnings(action="ignore"):
        assert (SKIPPED in outcome_of(run).reason) == warns
    assert len(keys) == len({*"ab", *retry})


@pytest.mark.parametrize("mark", [durable, workflow])
def test_catching_the_refusal_does_not_make_the_job_succeed(mark):
    run, keys = billing(mark, "a", "cba", caught=[errors.SnakepitError])
    with warnings.catch_warnings(action="ignore"), pytest.raises(errors.ToolError, match=REFUSAL):
        outcome_of(run)
    assert len(keys) == 1


def test_a_concurrent_call_may_read_its_key_before_the_repeated_one():
    keys = []

    @step
    async def charge(customer):
        if keys and customer == "a":
            await asyncio.sleep(0)
        keys.append(current_job().idempotency_key)

    async def bill():
        if not keys:
            await charge("a")
            raise ConnectionError
        await asyncio.gather(charge("a"), charge("b"))

    @workflow
    async def run():
        await step(bill, retries=1, retry_delay_s=0)()

    assert "idempotency" not in outcome_of(run).reason
    assert [keys.index(key) for key in keys] == [0, 1, 0]


def test_a_manual_retry_of_a_workflow_remembers_the_keys_of_nested_calls():
    keys = []

    @step
    def pay(token):
        keys.append(current_job().idempotency_key)
        raise ConnectionError

    @workflow(retries=0)
    def run():
        step(lambda: pay(uuid.uuid4().hex), name="order")()

    with testing.connect([run]) as client, warnings.catch_warnings(action="ignore"):
        job = client.create_session("s").submit("run")
        client.run_jobs()
        with pytest.raises(errors.ToolError, match=REFUSAL):
            job.retry(force=True).result()
    assert len(keys) == 1


def test_a_nested_call_after_an_interruption_is_pointed_out():
    pay = step(lambda: current_job().idempotency_key, name="pay")

    @step
    def order():
        key = pay()
        if current_job().attempt == 1:
            # Like a crash, this ends the attempt without an entry.
            raise Abort(Verdict("waiting", wake_ms=1))
        return key

    @workflow
    def run():
        order()

    with pytest.warns(RuntimeWarning, match="after the step around it was interrupted"):
        outcome_of(run)


@pytest.mark.parametrize("mark", [durable, workflow])
@pytest.mark.parametrize("customers", ["aab", "abc"])
def test_after_a_failure_an_equal_call_keeps_the_key_and_another_is_pointed_out(mark, customers):
    keys = []

    @step
    def charge(customer):
        keys.append(current_job().idempotency_key)
        if len(keys) == 1:
            raise ConnectionError

    def bill():
        for customer in customers:
            with contextlib.suppress(ConnectionError):
                charge(customer)

    is_failover = customers == "abc"
    with warnings.catch_warnings(action="ignore"):
        assert (WARNING in outcome_of(mark(as_step(bill))).reason) == is_failover
    assert len(set(keys)) == len(set(customers))


def test_a_retry_that_changes_only_a_later_call_is_pointed_out():
    pay = step(lambda token: current_job().idempotency_key, name="pay")

    def run():
        pay("fixed")
        pay(uuid.uuid4().hex)
        postpone_once()

    with pytest.warns(RuntimeWarning, match=SKIPPED):
        result_of(run)


def test_calling_a_failed_step_again_replays_the_steps_inside_it():
    keys = []
    pay = step(lambda: keys.append(current_job().idempotency_key), name="pay")

    @step
    def order():
        pay()
        raise ConnectionError

    def run():
        for _ in range(2):
            with contextlib.suppress(ConnectionError):
                order()

    result_of(run)
    assert len(keys) == 1


def test_two_functions_with_one_name_are_refused_before_the_second_runs():
    runs = []

    def run():
        step(lambda: runs.append("first"), name="ask")()
        step(lambda: runs.append("second"), name="ask")()

    with pytest.raises(errors.ToolError, match="two functions are both the step ask"):
        result_of(run)
    assert runs == ["first"]


@pytest.mark.parametrize("each_call", [None, False])
def test_a_closure_does_not_get_the_result_of_another(each_call):
    def asker(model):
        @step(each_call=each_call)
        def ask():
            if model == "down":
                raise ConnectionError
            return model

        return ask

    def run():
        with contextlib.suppress(ConnectionError):
            return asker("down")()
        answer = asker("up")()
        postpone_once()
        return f"fallback: {answer}"

    if each_call is None:
        assert result_of(run) == "fallback: up"
    else:
        with pytest.raises(errors.ToolError, match="two functions"):
            result_of(run)


@pytest.mark.parametrize("is_named", [False, True])
def test_a_partial_does_not_get_the_result_of_another(is_named):
    def ask(model):
        return model

    def run():
        for model in "xy":
            bound = functools.partial(ask, model=model) if is_named else functools.partial(ask, model)
            assert step(bound, name="ask", each_call=False)() == model

    with pytest.raises(errors.ToolError, match="two functions") if not is_named else contextlib.nullcontext():
        result_of(run)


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
def test_a_call_that_reads_its_key_counts_twice_toward_the_limit(count):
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
