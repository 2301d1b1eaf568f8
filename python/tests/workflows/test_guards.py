"""What a workflow can't do is refused loudly, and unit tests find what wouldn't replay."""

import asyncio
import contextlib
import contextvars
import gc
import subprocess
import time
import types
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from snakepit import (
    AsyncSession,
    RetryLater,
    Session,
    Transaction,
    connect,
    current_job,
    sleep,
    step,
    testing,
    workflow,
)
from snakepit._testing._jobs import Jobs
from snakepit.errors import Invalid, Refused, StillRunning, ToolError
from tests.workflows import programs

pytestmark = pytest.mark.filterwarnings("ignore:the workflow at")

DAY = 86400
done = []


@step
def do(what):
    done.append(what)
    return what


@step
async def do_async(what):
    return do(what)


@pytest.fixture
def start():
    """Submits a function as the workflow `run`."""
    done.clear()
    with contextlib.ExitStack() as stack:

        def submit(function, **options):
            adapter = types.ModuleType(__name__)
            adapter.run = workflow(name="run", **options)(function)
            submit.client = stack.enter_context(testing.connect(adapter))
            submit.session = submit.client.create_session("s")
            return submit.session.submit("run", job_name="job")

        yield submit


async def uses_a_thread():
    await asyncio.to_thread(done.append, 1)


async def awaits_an_event():
    await asyncio.Event().wait()


async def completes_coroutines():
    return [await result for result in asyncio.as_completed([do_async(1)])]


async def sleeps_without_await():
    sleep(1)


def runs_a_loop():
    asyncio.run(do_async(1))


def postpones():
    raise RetryLater(1)


def steps_on_a_thread():
    with ThreadPoolExecutor() as threads:
        threads.submit(contextvars.copy_context().run, do, 1).result()


def streams():
    @step
    def items():
        yield do(1)

    return list(items())


def starts_a_process():
    with contextlib.suppress(BaseException):
        subprocess.run(["true"], check=True)
    do(1)


def watches(session: Session):
    next(iter(session.watch()))


def writes_elsewhere():
    connect().session("other")["x"] = 1


def creates_a_session():
    connect().create_session("other")


def names_a_cluster():
    connect("unix:/nonexistent/snakepit.sock").ping()


def changes_a_list(session: Session):
    session.transact(lambda _, found: found.append(1), [])


def never_waits():
    while not current_job().stopped:
        pass


@pytest.mark.filterwarnings(
    "ignore:coroutine .* never awaited", "ignore::pytest.PytestUnraisableExceptionWarning"
)
@pytest.mark.parametrize(
    ("function", "reason"),
    [
        (uses_a_thread, "uses a thread"),
        (awaits_an_event, "neither a step nor a wait"),
        (completes_coroutines, "as_completed"),
        (sleeps_without_await, "without await"),
        (runs_a_loop, "own event loop"),
        (postpones, "RetryLater"),
        (steps_on_a_thread, "another thread"),
        (streams, "generator"),
        (starts_a_process, "subprocess.Popen"),
        (watches, "WatchVariables"),
        (writes_elsewhere, "another session"),
        (creates_a_session, "create the other session in a step"),
        (names_a_cluster, "own endpoints"),
        (changes_a_list, "changes an argument"),
        (never_waits, "journal_entries_max"),
    ],
)
def test_a_construct_that_cannot_replay_blocks_the_job(start, function, reason, monkeypatch):
    monkeypatch.setattr("snakepit._testing._journals._ENTRIES_MAX", 100)
    with pytest.raises(Refused, match=reason):
        start(function)
    [status] = start.session.jobs(state="blocked")
    assert (status.state, done) == ("waiting", [])
    gc.collect()


@pytest.mark.parametrize(
    "misuse",
    [
        lambda _: sleep(1),
        lambda session: session.wait_for("x", timeout_s=1),
        lambda session: session.change("x", abs, default=1),
        lambda session: session.transact(programs.move),
        lambda session: ThreadPoolExecutor().submit(session.put, "x", 1).result(),
        lambda _: ThreadPoolExecutor().submit(do, 1).result(),
    ],
)
def test_a_step_fails_instead_of_waiting_or_escaping_the_journal(start, misuse):
    def run(session: Session):
        step(misuse, name="misuse")(session)

    with pytest.raises(ToolError, match="Refused"):
        start(run).result()
    assert (start.session.names(), done) == ([], [])


def test_generators_and_transactions_are_rejected_when_they_are_loaded(start):
    def generator():
        yield 1

    def atomic(session: Transaction):
        pass

    for function in (generator, atomic):
        with pytest.raises(Invalid, match="workflow"):
            start(function)


def fresh_argument():
    do(str(uuid.uuid4()))


def fresh_write(session: Session):
    session["at"] = time.time_ns()


def fresh_question(session: Session):
    session.ask(time.time_ns(), by="*", timeout_s=DAY)


def changed_closure():
    cart = []
    step(lambda: cart.append("tea"), name="add")()
    return cart


@pytest.mark.parametrize("function", [fresh_argument, fresh_write, fresh_question, changed_closure])
def test_a_unit_test_fails_if_a_replay_would_differ(start, function):
    with pytest.raises(AssertionError, match="not safe to replay"):
        start(function)


def test_the_first_timing_options_stand(start):
    def run(session: Session):
        session.submit("run", delay_s=DAY + time.time() % 1)
        return session.wait_for("go", timeout_s=60 + DAY * (current_job().attempt - 1), default="late")

    job = start(run)
    start.client.run_jobs(advance_s=60)
    assert job.result() == "late"


def test_a_changed_call_blocks_the_job_until_it_is_restored(start):
    amounts = [40]

    def run(session: Session):
        if session.ask(amounts[-1], by="*", timeout_s=DAY):
            do(amounts[-1])

    job = start(run)
    job.answer(job.status().questions[0].id, True)
    amounts.append(400)
    with pytest.raises(Refused, match=r"recorded a wait for an answer .* other arguments"):
        job.result()
    amounts.pop()
    job.retry().result()
    assert done == [40]


@pytest.mark.parametrize("is_async", [False, True])
def test_a_loop_that_catches_everything_is_still_suspended(start, is_async):
    def run(session: Session):
        while True:
            try:
                return session.wait_for("go", timeout_s=DAY)
            except BaseException:
                continue

    async def run_async(session: AsyncSession):
        while True:
            try:
                return await session.wait_for("go", timeout_s=DAY)
            except BaseException:
                continue

    job = start(run_async if is_async else run)
    start.session["go"] = 1
    assert job.result() == 1


def test_sets_semaphores_and_as_completed_replay(start):
    async def run():
        limit = asyncio.Semaphore(2)

        async def limited(item):
            async with limit:
                return await asyncio.wait_for(do_async(item), 60)

        finished, _ = await asyncio.wait([asyncio.create_task(limited(n)) for n in range(5)])
        do([task.result() for task in finished])
        tasks = [asyncio.create_task(limited(letter)) for letter in "abcd"]
        do([await result for result in asyncio.as_completed(tasks)])
        step(lambda: asyncio.run(asyncio.sleep(0)), name="own loop")()

    start(run).result()
    assert len(done) == 11


def test_steps_inherit_retries_but_the_function_has_none(start):
    @step
    def fail():
        done.append(current_job().idempotency_key)
        raise ConnectionError("down")

    def run():
        fail()

    job = start(run, retries=2, retry_delay_s=100)
    for advance_s, tries in ((90, 1), (20, 2), (180, 2), (DAY, 3)):
        start.client.run_jobs(advance_s=advance_s)
        assert len(done) == tries
    assert (len(set(done)), job.status().attempt) == (1, 3)
    assert "in fail" in job.status().error.traceback


def test_a_replaced_child_keeps_its_result(start):
    def run(session: Session, n: int = 0):
        if n:
            return n
        child = session.submit("run", n=1, job_name="child", delay_s=60)
        with pytest.raises(StillRunning):
            child.result(timeout_s=1)
        sleep(DAY)
        return child.result()

    job = start(run)
    start.client.run_jobs(advance_s=100)
    start.session.submit("run", n=2, job_name="child", replace_job=True)
    start.client.run_jobs(advance_s=DAY)
    assert job.result() == 1


def test_ten_steps_take_one_load_and_eleven_commits(start, monkeypatch):
    requests = []
    answer = Jobs.answer_workflow
    monkeypatch.setattr(Jobs, "answer_workflow", lambda *given: requests.append(given[2]) or answer(*given))

    def run():
        return [do(n) for n in range(10)]

    start(run)
    # The second load is for the check of the replay.
    assert [len(getattr(request, "entries", ())) for request in requests] == [0, 1, *[2] * 9, 1, 0]


def test_a_step_gets_its_arguments_as_they_were_when_it_was_called(start):
    async def run():
        payment = {}
        async with asyncio.TaskGroup() as group:
            for payment["amount"] in (40, 400):
                group.create_task(do_async(payment))
                await asyncio.sleep(0)

    start(run).result()
    assert done == [{"amount": 40}, {"amount": 400}]


def test_a_cancellation_without_a_stop_is_a_failure(start):
    async def run():
        task = asyncio.create_task(asyncio.sleep(DAY))
        task.cancel()
        await task

    with pytest.raises(ToolError, match="nobody stopped it"):
        start(run).result()


def test_a_retry_by_somebody_else_changes_neither_the_caller_nor_the_due_time(start):
    def run(session: Session):
        do([session.caller, current_job().due_at])
        return session.wait_for("go", timeout_s=DAY)

    start(run).cancel()
    start.client.run_jobs(advance_s=60)
    start.session["go"] = 1
    assert start.session.with_options(principal="admin").job("job").retry().result() == 1


def test_a_failing_hook_blocks_the_job():
    failures = [ConnectionError()]

    class Adapter:
        def cleanup(self):
            if failures:
                raise failures.pop()

        @workflow
        def run(self):
            sleep(1)

    with testing.connect(Adapter) as client:
        with pytest.raises(Refused, match="hook"):
            client.submit("run")
        assert len(list(client.jobs(state="blocked"))) == 1
