"""Unit tests and `snakepit dev` name the lines of a workflow that a replay would get wrong."""

import asyncio
import contextlib
import dataclasses
import logging
import os
import random
import secrets
import subprocess
import sys
import time
import traceback
import uuid
import warnings
from datetime import UTC, date, datetime

import pydantic
import pytest
import tenacity

from snakepit import Session, Transaction, current_job, durable, step, tool, workflow
from snakepit._running import workflow_body
from snakepit.errors import Refused
from snakepit.worker._workflows import _mistakes
from tests.workflows import test_guards
from tests.workflows.test_guards import done

start = test_guards.start


@durable
@tenacity.retry(stop=tenacity.stop_after_attempt(1))
def charge():
    done.append("charge")


@tool
def unlock():
    done.append("unlock")


@tool
async def notify():
    await asyncio.sleep(0)


@dataclasses.dataclass
class Ticket:
    id: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)


class Order(pydantic.BaseModel):
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)


MISTAKES = {
    "clock with time": lambda: time.time() + 1,
    "clock with monotonic": lambda: time.monotonic() + 1,
    "clock with now": lambda: datetime.now(UTC),
    "clock with today": lambda: date.today().year,
    "calls random": lambda: random.random() + 1,
    "calls randint": lambda: random.randint(1, 6),
    "calls choice": lambda: secrets.choice("ab"),
    "calls token_hex": lambda: secrets.token_hex(4),
    "calls urandom": lambda: os.urandom(4),
    "calls uuid4": lambda: uuid.uuid4().hex,
    "ids in a step": lambda: Ticket().id,
    "another value": lambda: Order().id,
    "calls format_exc": lambda: traceback.format_exc()[-100:],
    "the tool unlock": lambda: [unlock()],
}


def warnings_of(job):
    with warnings.catch_warnings(record=True, action="error") as shown:
        job().result()
    return shown


@pytest.mark.parametrize("text", MISTAKES)
def test_a_mistake_is_shown_once_with_its_line(start, text):
    def run():
        for _ in range(2):
            MISTAKES[text]()

    [shown] = warnings_of(lambda: start(run))
    assert text in str(shown.message)
    assert (shown.filename, shown.lineno) == (__file__, MISTAKES[text].__code__.co_firstlineno)


@durable
async def charge_async():
    done.append("charge")


@pytest.mark.parametrize(
    ("mistake", "reason"),
    [
        (charge, "calls the durable tool charge as a function"),
        (charge_async, "calls the durable tool charge_async as a function"),
        (
            lambda: step(done.append, name="bill")(current_job().idempotency_key),
            "reads the job's idempotency_key",
        ),
    ],
)
def test_a_mistake_that_doubles_or_skips_a_payment_blocks_the_job(start, mistake, reason):
    async def run():
        await mistake()

    with pytest.raises(Refused, match=reason):
        start(run).result()
    assert not done


def test_a_step_gets_its_own_key_from_the_workflows_job(start):
    def run():
        job = current_job()
        return [step(lambda: job.idempotency_key, name="bill")() for _ in range(2)]

    assert len(set(start(run).result())) == 2


def test_async_tools_are_found_in_tasks_too(start):
    async def run():
        await notify()
        await asyncio.gather(notify())

    lines = [shown.lineno for shown in warnings_of(lambda: start(run))]
    assert lines == [run.__code__.co_firstlineno + 1, notify.__code__.co_firstlineno]


def test_steps_libraries_and_seeded_generators_are_no_mistakes(start):
    @step
    def everything():
        assert sys.getprofile() is None
        for mistake in MISTAKES.values():
            mistake()

    @tool
    def reserve(session: Transaction):
        session["at"] = time.time()

    @workflow
    def part():
        everything()

    def run(session: Session):
        part()
        step(unlock)()
        step(charge)()
        session.transact(reserve)
        logging.getLogger(__name__).warning("in %s", current_job())
        tenacity.Retrying()(int, "1")
        seeded = random.Random(current_job().id)
        return [seeded.random(), seeded.choice("ab"), current_job().due_at.time()]

    assert not warnings_of(lambda: start(run))


def test_a_report_that_raises_prevents_every_call():
    def refuse(mistake):
        raise LookupError(mistake.kind)

    done.clear()
    hooks = (sys.getprofile(), sys.gettrace())
    with contextlib.ExitStack() as stack:
        stack.callback(workflow_body.reset, workflow_body.set(object()))
        stack.enter_context(pytest.raises(LookupError, match="tool"))
        stack.enter_context(_mistakes.watch(refuse))
        try:
            try:
                unlock()
            finally:
                unlock()
        finally:
            unlock()
    assert (done, sys.getprofile(), sys.gettrace()) == ([], *hooks)


USERS_TEST = """
import time, warnings, pytest
from snakepit import testing, workflow

@workflow
def remind():
    return time.time() > 0

def test_remind():
    with testing.connect(__name__) as client:
        assert client.submit(remind).result()

def test_another_warning():
    with testing.connect(__name__) as client, pytest.warns(UserWarning):
        warnings.warn(str(client.submit(remind).result()))
"""


def test_pytest_shows_the_warning_and_passes_with_warnings_as_errors(tmp_path):
    (tmp_path / "test_it.py").write_text(USERS_TEST)
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-W", "error"]
    ran = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert "2 passed, 2 warnings" in ran.stdout, ran.stdout
    assert "test_it.py:7 reads the real clock" in ran.stdout
