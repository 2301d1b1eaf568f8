"""Jobs that wait for a variable."""

import asyncio
import contextlib
from collections.abc import Iterator
from pathlib import Path

from snakepit import AsyncSession, AsyncTransaction, Session, Transaction, current_job, durable, step, tool


def notes(outside: str) -> list[str]:
    return Path(outside, "notes").read_text().split()


@step(each_call=True)
def note(outside: str, text: str) -> str:
    with open(Path(outside, "notes"), "a") as file:
        file.write(f"{text}\n")
    return f"sent {text}"


@durable(timeout_s=20)
async def review(session: AsyncTransaction, outside: str, wait_s: float = 3 * 86400) -> object:
    note(outside, "notice")
    if answer := await session.wait_for("approved", by="staff-*", timeout_s=wait_s, default=False):
        note(outside, "refund")
    session.append("reviews", 1)
    return answer


@tool
def strict(session: Session, wait_s: float) -> object:
    return session.wait_for("approved", timeout_s=wait_s)


@durable
def remind(session: Transaction, outside: str) -> None:
    while not session.wait_for("paid", timeout_s=86400, default=False):
        note(outside, "reminder")


@durable
def swallow(session: Session, outside: str) -> str:
    def ask() -> object:
        with contextlib.suppress(BaseException):
            return session.wait_for("approved", timeout_s=60)
        return "swallowed"

    return note(outside, step(ask, name="ask", each_call=True)())


@step(each_call=True)
async def slow_note(outside: str) -> None:
    note.__wrapped__(outside, "slow")
    await asyncio.sleep(0.2)


@durable
async def both(session: AsyncTransaction, outside: str) -> list[object]:
    async with asyncio.TaskGroup() as group:
        group.create_task(slow_note(outside))
        waits = [group.create_task(session.wait_for(name, timeout_s=60)) for name in "ab"]
    return [wait.result() for wait in waits]


@durable
async def careless(session: AsyncTransaction, outside: str) -> None:
    if all(await asyncio.gather(session.wait_for("approved", timeout_s=60), return_exceptions=True)):
        note.__wrapped__(outside, "refund")


@durable
def parent(session: Session) -> list[object]:
    for name in "ab":
        session.submit("child", job_name=name, variable=name)
    return [session.wait_for(name, timeout_s=60) for name in "ab"]


@tool
def child(session: Transaction, variable: str) -> None:
    session[variable] = variable


@durable(running_max=1)
def limited() -> Iterator[str]:
    yield current_job().id


@durable
def instalments(session: Transaction, outside: str, pops_first: bool = False) -> None:
    for amount in (5, 500, 5000):
        if pops_first:
            session.pop("approved", None)
        if session.wait_for("approved", by="staff-*", timeout_s=600):
            note(outside, str(amount))
        if not pops_first:
            del session["approved"]


@durable
async def clean_up(session: AsyncSession, outside: str) -> None:
    try:
        try:
            await session.wait_for("approved", timeout_s=600)
        finally:
            await session.setdefault("unlocked", True)
            await asyncio.shield(session.setdefault("shielded", True))
            note(outside, "unlock")
    except Exception:
        await session.setdefault("refunded", True)
        raise


@durable
async def pay_anyway(session: AsyncSession, how: str) -> None:
    if how == "race":
        waits = [asyncio.create_task(session.wait_for(name, timeout_s=600)) for name in "ab"]
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
    else:
        with contextlib.suppress(BaseException):
            await session.wait_for("approved", timeout_s=600)
    payment = session.setdefault("paid", True) if how == "write" else session.submit("child", variable="paid")
    await (asyncio.create_task(payment) if how == "task" else payment)
