"""A tool's assignment fails if another writer has changed the variable since the tool read it."""

import asyncio
import contextvars
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from snakepit import AsyncSession, Session, errors, sleep, step, testing, tool, workflow
from tests.support.waiting import WAIT_S

# The same function is a tool in some cases, and a workflow in others.
pytestmark = pytest.mark.filterwarnings("ignore:the workflow at")


@pytest.fixture
def shop():
    """Runs a function as a job. `shop.interfere()` adds 10 to `n` as another writer, but only once."""

    class Shop:
        has_interfered = False

        def interfere(self):
            if not self.has_interfered:
                self.has_interfered = True
                contextvars.Context().run(self.session.add, "n", 10)

        def submit(self, mark, function, n=0):
            self.client = testing.connect([mark(name="run")(function), tool(name="child")(lambda: None)])
            self.session = self.client.create_session("s")
            if n is not None:
                self.session["n"] = n
            return self.session.submit("run", retries=3, retry_delay_s=0)

    shop = Shop()
    yield shop
    shop.client.close()


READS = {
    "get": lambda session: session.get("n", 0),
    "get_many": lambda session: session.get_many("n", default=0)["n"],
}


@pytest.mark.parametrize("mark", [tool, workflow])
@pytest.mark.parametrize("read", READS)
@pytest.mark.parametrize("n", [0, None])
def test_an_update_is_not_lost_and_only_a_manual_retry_reads_again(shop, mark, read, n):
    def run(session: Session):
        before = READS[read](session)
        session.get("other")
        shop.interfere()
        session["n"] = before + 1

    job = shop.submit(mark, run, n)
    with pytest.raises(errors.ToolError, match="variable n was not assigned"):
        job.result()
    assert (shop.session["n"], job.status().attempt) == (10, 1)
    job.retry(force=True).result()
    assert shop.session["n"] == 11


@pytest.mark.parametrize("mark", [tool, workflow])
def test_put_is_conditional_despite_a_write_of_another_variable(shop, mark):
    async def run(session: AsyncSession):
        before = await session.get("n")
        await session.put("other", 1)
        shop.interfere()
        await session.put("n", before + 1)

    with pytest.raises(errors.ToolError, match="variable n was not assigned"):
        shop.submit(mark, run).result()


def test_a_touch_keeps_it_conditional(shop):
    def run(session: Session):
        before = session["n"]
        session.touch()
        shop.interfere()
        session["n"] = before + 1

    with pytest.raises(errors.ToolError, match="variable n was not assigned"):
        shop.submit(tool, run).result()


def test_the_tools_own_threads_are_no_other_writers(shop):
    def run(session: Session):
        session.get("n")
        with ThreadPoolExecutor() as threads:
            list(threads.map(lambda number: session.put("n", number), range(3)))
        session["n"] = "done"

    shop.submit(tool, run).result()
    assert shop.session["n"] == "done"


@pytest.mark.parametrize("mark", [tool, workflow])
def test_gathered_increments_conflict_with_each_other_but_not_with_their_caller(shop, mark):
    async def run(session: AsyncSession):
        barrier = asyncio.Barrier(3)

        async def increment():
            before = await session.get("n")
            await barrier.wait()
            await session.put("n", before + 1)

        await session.get("n")
        outcomes = await asyncio.gather(*(increment() for _ in range(3)), return_exceptions=True)
        await session.put("n", "done")
        return sum(isinstance(it, errors.Conflict) for it in outcomes)

    assert (shop.submit(mark, run).result(), shop.session["n"]) == (2, "done")


@pytest.mark.parametrize("has_context", [False, True])
def test_increments_on_threads_conflict_with_each_other_but_not_with_their_caller(shop, has_context):
    def run(session: Session):
        barrier = threading.Barrier(3)

        def increment():
            before = session["n"]
            barrier.wait(WAIT_S)
            session["n"] = before + 1

        session.get("n")
        context = contextvars.copy_context if has_context else contextvars.Context
        with ThreadPoolExecutor(3) as threads:
            futures = [threads.submit(context().run, increment) for _ in range(3)]
        session["n"] = "done"
        return sum(isinstance(it.exception(), errors.Conflict) for it in futures)

    assert (shop.submit(tool, run).result(), shop.session["n"]) == (2, "done")


def test_a_task_keeps_no_outdated_read_after_its_own_subtasks(shop):
    async def run(session: AsyncSession):
        async def update():
            await session.get("n")
            shop.interfere()
            before = await asyncio.create_task(session.get("n"))
            await asyncio.create_task(session.put("n", before + 1))
            await session.put("n", before + 2)

        await asyncio.gather(update())

    shop.submit(tool, run).result()
    assert shop.session["n"] == 12


BETWEEN = {
    "step": lambda _: step(lambda: None, name="work")(),
    "submit": lambda session: session.submit("child", job_name="child"),
    "wait": lambda session: session.wait_for("n", timeout_s=0, default=None),
    "add": lambda session: session.add("n"),
    "set": lambda session: session.set("n", 3),
    "transaction": lambda session: session.transact(lambda it: it.add("n")),
}


@pytest.mark.parametrize(
    ("mark", "between"), [*((mark, it) for mark in (tool, workflow) for it in BETWEEN), (workflow, "sleep")]
)
def test_other_work_after_the_read_makes_it_unconditional(shop, mark, between):
    def run(session: Session):
        session.get("n")
        BETWEEN.get(between, lambda _: sleep(0))(session)
        shop.interfere()
        session["n"] = "mine"

    shop.submit(mark, run).result()
    assert shop.session["n"] == "mine"


@pytest.mark.parametrize("mark", [tool, workflow])
@pytest.mark.parametrize("how", ["set", "in a step"])
def test_set_and_steps_overwrite(shop, mark, how):
    def overwrite(session, write):
        before = session["n"]
        shop.interfere()
        write("n", before + 1)

    def run(session: Session):
        if how == "set":
            overwrite(session, session.set)
        else:
            step(lambda: overwrite(session, session.put), name="overwrite")()

    shop.submit(mark, run).result()
    assert shop.session["n"] == 1
