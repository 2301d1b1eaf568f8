"""Tools with rate limits, postponements and steps."""

import asyncio
import fcntl
import os
import time
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from datetime import date
from pathlib import Path

from snakepit import (
    AsyncTransaction,
    RetryLater,
    Transaction,
    current_job,
    durable,
    step,
    tool,
    until_stopped,
)
from tests.jobs.outside import Outside
from tests.support.waiting import wait_until


def provider_accepts(outside: str) -> bool:
    """A provider that takes 14 requests in any 0.3 s: 10 by the rate, and 4 that a busy machine delays."""
    with open(Path(outside, "requests"), "a+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        now, earlier = time.monotonic(), [float(line) for line in file]
        if len(earlier) >= 14 and now - earlier[-14] < 0.3:
            Outside(outside).note("rejected")
            return False
        file.write(f"{now}\n")
        return True


@durable(rate="30/s", running_max=4)
def request(outside: str) -> None:
    if not provider_accepts(outside):
        raise RetryLater("0.3")


@durable(rate="1/h", retries=1, retry_delay_s=0)
def hourly() -> Iterator[int]:
    yield 1
    raise ConnectionError


@durable(rate="1/h")
def hourly_atomic(session: Transaction, outside: str) -> None:
    session["n"] += 1
    Outside(outside).hold("run")


@durable(rate="1000000/m", serial=True)
def turn(session: Transaction, outside: str, text: str) -> None:
    chat = session["chat"]
    Outside(outside).hold(text)
    session["chat"] = [*chat, text]


@tool
def ping() -> str:
    return "pong"


@durable
def patient(session: Transaction, seconds: float | None) -> int:
    session.append("attempts", current_job().attempt)
    if current_job().attempt < 3:
        raise RetryLater(seconds)
    return current_job().attempt


@tool
def impatient() -> None:
    raise RetryLater(5)


@dataclass
class Reply:
    text: str
    day: date
    tokens: tuple[int, bytes]


@step
def ask(outside: str, question: str) -> Reply:
    with open(Path(outside, "paid"), "a") as file:
        file.write(f"{question}\n")
    return Reply(f"secret answer to {question}", date(2030, 1, 2), (1, b"\xff"))


@step(name="ask async")
async def ask_async(outside: str, question: str) -> Reply:
    return ask.__wrapped__(outside, question)  # type: ignore[attr-defined,no-any-return]


def paid(outside: str) -> list[str]:
    return Path(outside, "paid").read_text().split()


def check(outside: str, reply: Reply) -> str:
    assert (reply.day, reply.tokens) == (date(2030, 1, 2), (1, b"\xff"))
    Path(outside, f"run-{time.monotonic_ns()}").touch()
    if not Path(outside, "open").exists():
        raise ConnectionError
    return reply.text


@durable
def research(session: Transaction, outside: str) -> str:
    session["all"] = len(dict(session))
    ask(outside, "a")
    return check(outside, ask(outside, "b"))


@durable
async def research_async(session: AsyncTransaction, outside: str) -> str:
    session["all"] = 0
    await ask_async(outside, "a")
    return check(outside, await ask_async(outside, "b"))


@tool(idempotent=True)
def crash_once(outside: str) -> str:
    reply = ask(outside, "a")
    if current_job().attempt == 1:
        os._exit(1)
    return reply.text


@durable(retries=3)
def too_large() -> None:
    step(lambda: "x" * (5 << 20), name="large")()


@durable(rate="1000000/m")
def late_conflict(session: Transaction, outside: str) -> None:
    if current_job().attempt <= 20:
        raise RetryLater(0)
    session["n"] += 1
    # Twenty conflicts of this length would be too many.
    time.sleep(0.3)
    Outside(outside).hold("run")


async def model(messages: list[dict[str, str]]) -> AsyncIterator[str]:
    """The question is the folder of an `Outside`. Each token waits for a file with its name."""
    outside = messages[-1]["content"]
    Outside(outside).note("asked")
    for token in "ab":
        while not await asyncio.to_thread(Path(outside, token).exists):  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        if token == "b" and outside.endswith("later") and current_job().attempt == 1:
            raise RetryLater(0)
        yield token


@durable(serial=True, retries=3, timeout_s=120, rate="600/m")
async def answer(session: AsyncTransaction, text: str):
    question, reply = {"role": "user", "content": text}, ""
    history = await session.last("chat", 20)
    async for token in until_stopped(model([*history, question])):
        reply += token
        yield token
    session.extend("chat", [question, {"role": "assistant", "content": reply}])


@step
async def whole_answer(outside: str) -> str:
    return "".join([token async for token in until_stopped(model([{"content": outside}]))])


@durable
async def essay(outside: str) -> str:
    if (text := await whole_answer(outside)) != "ab":
        raise ValueError(text)
    return text


@step
async def story(outside: str) -> AsyncIterator[Reply]:
    reply = ask.__wrapped__(outside, "story")  # type: ignore[attr-defined]
    await asyncio.sleep(0.2)
    for _ in range(5000):
        yield reply


@durable
async def narrate(outside: str) -> int:
    async def count() -> int:
        return len([token async for token in story(outside)])

    async def search() -> None:
        if current_job().attempt == 1:
            await asyncio.to_thread(wait_until, Path(outside, "paid").exists)
            raise RetryLater(0)

    return (await asyncio.gather(count(), search()))[0]
