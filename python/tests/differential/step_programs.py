"""Programs for releases with steps. Their pool has one worker, so globals outlive an attempt."""

import asyncio
import contextlib
import contextvars
from collections import defaultdict

import openai
from openai.types.chat import ChatCompletionMessage
from pydantic import BaseModel, Field

import snakepit
from snakepit import Session, Transaction, current_job, durable, step
from tests.differential.job_programs import fail_once, retried

_effects = defaultdict(list)
tenant = contextvars.ContextVar("tenant", default="none")


def effects():
    return _effects[current_job().id]


class Verdict(BaseModel):
    amount: int = Field(le=100)


class Account(openai.BaseModel):
    api_key: str = Field("secret", exclude=True)
    user_name: str = Field("ann", alias="userName")


def returned(hint, value):
    def decide():
        return value

    decide.__annotations__ = {"return": hint} if hint else {}
    return type(step(decide, name=repr(hint))()).__name__


@durable
def converted_results():
    message = {"role": "assistant"}
    cases = [
        (Verdict, {"amount": 5}),
        (None, Verdict(amount=5)),
        (float, 1),
        (ChatCompletionMessage, message),
    ]
    return [returned(*case) for case in cases]


@durable
def text_for_bool():
    return returned(bool, "no")


@durable
def violated_constraint():
    return returned(Verdict, {"amount": 5000})


@durable
def none_for_text():
    return returned(str, None)


@durable
def sdk_subclass():
    return Account()


@retried
def equal_calls():
    @step
    def send(to):
        effects().append(to)

    for to in "aba":
        send(to)
    fail_once()
    return effects()


@retried
def step_writes(session: Transaction):
    @step
    def charge():
        effects().append("charged")
        session["paid"] = session.get("paid", 0) + 5

    assert "approved" in session
    charge()
    charge()
    fail_once()
    return [effects(), session.get("paid")]


@durable
async def step_context():
    @step
    async def log_in():
        tenant.set("ann")

    async def work():
        await log_in()
        return tenant.get()

    return await asyncio.gather(work())


async def book_beside(interrupt):
    """Let `interrupt` run a booking and a step that fails meanwhile. Returns what became of the booking."""
    started, failed, outcome = asyncio.Event(), asyncio.Event(), asyncio.Future()

    @step
    async def book():
        started.set()
        try:
            await failed.wait()
            # A cancellation needs a few turns of the loop to arrive.
            for _ in range(50):
                await asyncio.sleep(0)
        except asyncio.CancelledError:
            outcome.set_result("cancelled")
            raise
        outcome.set_result("booked")

    @step
    async def fail():
        await started.wait()
        failed.set()
        raise ConnectionError

    with contextlib.suppress(ConnectionError, ExceptionGroup):
        await interrupt(book(), fail())
    return await outcome


@durable
async def own_cancellation():
    async def interrupt(booking, failure):
        task = asyncio.create_task(booking)
        try:
            await failure
        finally:
            task.cancel()

    return await book_beside(interrupt)


@durable
async def failing_sibling():
    async def interrupt(booking, failure):
        async with asyncio.TaskGroup() as group:
            group.create_task(booking)
            group.create_task(failure)

    return await book_beside(interrupt)


GREETING = ChatCompletionMessage(role="assistant", content="Hi")


@step
def author(_argument) -> str:
    return snakepit.__file__


@step
def author_with_default(_message=GREETING) -> str:
    return snakepit.__file__


@durable
def across_upgrade(session: Session):
    """Which package has run each step. It fails until the variable `upgraded` exists."""
    arguments = [{"b": 1, "a": (2,)}, Verdict(amount=5), GREETING, Account()]
    authors = [*map(author, arguments), author_with_default()]
    return session["upgraded"] and authors
