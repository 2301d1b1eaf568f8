"""A step's timeout, thread and stop flag, and what happens once it has had its effect."""

import asyncio
import contextlib
import gc
import threading
import weakref

import pytest

from snakepit import RetryLater, Session, _running, current_job, step
from snakepit._testing._jobs import Jobs
from snakepit._testing._journals import Journal
from snakepit._testing._node import Node
from snakepit.errors import Invalid, Refused, ToolError, Unknown
from snakepit.worker._workflows._committer import COMMITTER
from tests.support.waiting import wait_until
from tests.workflows import test_guards
from tests.workflows.test_guards import DAY, do, do_async, done

start = test_guards.start


@pytest.fixture(autouse=True)
def _warn_again():
    _running._warned.clear()


def test_an_async_step_is_cancelled_at_its_timeout_and_retried(start):
    @step(timeout_s=0.01, retries=1)
    async def hang():
        try:
            await asyncio.sleep(DAY)
        finally:
            do("cancelled")

    async def run():
        await hang()

    job = start(run)
    start.client.run_jobs(advance_s=60)
    with pytest.raises(ToolError, match=r"step hang has exceeded its timeout of 0\.01 s"):
        job.result()
    assert done == ["cancelled"] * 2


def test_a_sync_step_is_abandoned_at_its_timeout_with_its_writes(start):
    released = threading.Event()

    @step(timeout_s=0.05)
    def book(session):
        session["booked"] = True
        released.wait()

    def run(session: Session):
        try:
            book(session)
        except TimeoutError:
            step(released.set, name="compensate", timeout_s=DAY)()

    start(run).result()
    assert (released.is_set(), start.session.names()) == (True, [])


def test_sync_steps_run_concurrently_with_to_thread(start):
    together = threading.Barrier(3, timeout=60)

    @step
    def fetch(page):
        together.wait()
        return do(page)

    async def run():
        return await asyncio.gather(*(asyncio.to_thread(fetch, page=page) for page in range(3)))

    assert (start(run).result(), sorted(done)) == ([0, 1, 2], [0, 1, 2])


def test_a_cancelled_step_on_a_thread_ends_before_its_cleanup(start):
    began, cancelled = threading.Event(), threading.Event()

    @step
    def book():
        began.set()
        cancelled.wait()
        do("book")

    async def run():
        task = asyncio.create_task(asyncio.to_thread(book))
        await asyncio.to_thread(step(began.wait, name="wait"))
        task.cancel()
        await asyncio.to_thread(step(cancelled.set, name="release"))
        await asyncio.wait([task])
        do("undo")

    start(run).result()
    assert done == ["book", "undo"]


def test_an_asyncio_timeout_around_a_sync_step_warns(start, caplog):
    async def run():
        async with asyncio.timeout(DAY):  # noqa: ASYNC100
            do(1)

    start(run).result()
    assert "sync step do; hint: use @step(timeout_s=" in caplog.text


def test_a_result_that_cannot_be_stored_is_no_failure_of_its_step(start, caplog):
    results = [object()]

    @step(retries=3)
    def charge():
        do(current_job().idempotency_key)
        return results[-1]

    def run():
        try:
            return charge()
        except Exception:
            do("fallback")

    with pytest.raises(Refused, match=r"step charge has run.*\n.*--from 2"):
        start(run)
    assert "is blocked by Unstorable" in caplog.text
    job = start.session.job("job")
    with pytest.raises(Refused, match="can't be stored"):
        job.retry().result()
    assert len(done) == 1
    results.append("paid")
    job.cancel()
    assert (job.retry().result(), done) == ("paid", [done[0]] * 2)


def test_the_siblings_of_such_a_step_keep_their_results(start):
    results = [object(), 1, 2]
    together = threading.Barrier(3, timeout=60)

    @step
    def pay(order):
        if results[0]:
            together.wait()
        return results[do(order)]

    async def run():
        return await asyncio.gather(*(asyncio.to_thread(pay, order) for order in range(3)))

    with pytest.raises(Refused, match="can't be stored"):
        start(run)
    results[0] = 0
    assert start.session.job("job").retry(from_step=4).result() == [0, 1, 2]
    assert sorted(done) == [0, 0, 1, 2]


def too_large():
    return "x" * (5 << 20)


def violates_its_annotation() -> bool:
    return "no"


@pytest.mark.parametrize("function", [too_large, violates_its_annotation])
def test_the_documented_checks_of_a_result_raise_invalid(start, function):
    def run():
        with pytest.raises(Invalid):
            step(function)()

    start(run).result()


def test_each_try_may_change_its_own_copy_of_an_argument(start, caplog):
    @step(retries=1)
    def pack(cart):
        do(cart.pop())
        return 1 / (len(done) - 1)

    def run():
        cart = ["tea", "cake"]
        pack(cart)
        return cart

    job = start(run)
    start.client.run_jobs(advance_s=60)
    assert (job.result(), done) == (["tea", "cake"], ["cake"] * 2)
    assert "changes its copy" in caplog.text


def test_an_end_is_committed_while_the_workflow_computes(start, monkeypatch):
    committed = threading.Event()
    append = Journal.append

    def noting_append(journal, entry, *rest):
        append(journal, entry, *rest)
        if entry.phase == "end":
            committed.set()

    def run():
        do(1)
        return committed.wait(60)

    monkeypatch.setattr(Journal, "append", noting_append)
    assert start(run).result()


def test_a_late_timer_does_not_resend_a_commit_whose_response_was_lost(start, monkeypatch):
    timers, sizes = [], []
    answer = Jobs.answer_workflow

    def lose_response(jobs, job, request, cause):
        response = answer(jobs, job, request, cause)
        sizes.append(len(getattr(request, "entries", ())))
        if sizes[-1] == 2:
            raise Unknown("the connection was lost")
        return response

    def run():
        try:
            return [do(1), do(2)]
        finally:
            timers[0]()

    monkeypatch.setattr(COMMITTER, "schedule", timers.append)
    monkeypatch.setattr(Jobs, "answer_workflow", lose_response)
    start(run)
    assert sizes == [0, 1, 2]


@pytest.mark.parametrize("shared", ["semaphore", "future"])
def test_an_object_of_another_loop_blocks_the_job_even_if_errors_are_caught(start, shared, caplog):
    limit = asyncio.Semaphore(1)
    other_loop = asyncio.new_event_loop()
    other_loop.close()
    limit._loop = other_loop

    async def read(page):
        if shared == "future":
            await asyncio.Future(loop=other_loop)
        with contextlib.suppress(Exception):
            async with limit:
                await do_async(page)

    async def run():
        await asyncio.gather(read(1), read(2), return_exceptions=True)

    with pytest.raises(Refused, match="another event loop"):
        start(run)
    assert "is blocked by RuntimeError" in caplog.text


def test_a_sync_step_that_has_timed_out_sees_stopped(start):
    @step(timeout_s=0.05, retries=0)
    def charge():
        wait_until(lambda: current_job().stopped)
        done.append("gave up")

    def run():
        with pytest.raises(TimeoutError):
            charge()
        return current_job().stopped

    assert start(run).result() is False
    wait_until(lambda: done == ["gave up"])


@pytest.mark.parametrize("is_threaded", [False, True])
def test_a_polling_sync_step_gets_a_stop_or_causes_a_warning(start, caplog, is_threaded):
    @step(name=f"poll {is_threaded}")
    def poll():
        raise RetryLater(60)

    async def run():
        try:
            await asyncio.to_thread(poll) if is_threaded else poll()
        finally:
            do("cleanup")

    start(run).stop()
    start.client.run_jobs(advance_s=60)
    assert (done == ["cleanup"], "can't interrupt" in caplog.text) == (is_threaded, not is_threaded)


@pytest.mark.parametrize(
    ("use", "problem"),
    [
        (lambda child: child.result(), "Refused: a step can't wait for its own child child@s"),
        (lambda child: list(child.stream()), "Refused: a step can't wait for its own child child@s"),
        (lambda child: child.status(), "NotFound: the job child doesn't exist yet, because its step"),
    ],
)
def test_a_step_that_uses_its_own_child_fails_at_once(start, use, problem):
    @step(retries=3)
    def delegate(session):
        done.append("try")
        use(session.submit("run", job_name="child"))

    def run(session: Session):
        delegate(session)

    job = start(run)
    start.client.run_jobs(advance_s=DAY)
    with pytest.raises(ToolError, match=problem):
        job.result()
    assert done == ["try"]


def test_a_step_extends_a_list_and_reads_its_end_without_reading_the_rest(start, monkeypatch):
    @step
    def add(session):
        monkeypatch.setattr(Node, "answer", measure)
        lengths = [session.append("long", "a"), session.extend("long", "bc", keep_last=900)]
        lengths += [session.append("long", "d"), session.append("new", "a")]
        return lengths, session.last("long", 1), session.last("long", 5), session.last("new", 5)

    def measure(*arguments):
        done.append((response := answer(*arguments)).ByteSize())
        return response

    def run(session: Session):
        session["long"] = [filler] * 1000
        return add(session)

    answer, filler = Node.answer, "x" * 100
    assert start(run).result() == [[1001, 900, 901, 1], ["d"], [filler, *"abcd"], ["a"]]
    assert sum(done) < 10_000
    assert start.session["long"] == [filler] * 897 + [*"abcd"]


@pytest.mark.parametrize("is_async", [False, True])
def test_an_attempt_is_freed_without_the_garbage_collector(start, is_async):
    references = []

    def note():
        references.append(weakref.ref(_running.workflow_body.get() or _running.workflow_step.get()))

    @step
    async def on_loop():
        note()

    def run(session: Session):
        note()
        step(note)()
        session.wait_for("go", timeout_s=DAY)

    async def run_async():
        note()
        await on_loop()

    gc.disable()
    try:
        job = start(run_async if is_async else run)
        start.session["go"] = 1
        job.result()
        wait_until(lambda: not any(reference() for reference in references))
    finally:
        gc.enable()
    assert len(references) > 2
