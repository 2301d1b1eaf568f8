"""Common workflows, as their authors would write them first."""

import asyncio
import os
from pathlib import Path

from snakepit import AsyncSession, RetryLater, Session, connect, current_job, sleep, step, tool, workflow
from tests.workflows.programs import Declined

DAY = 86400


def effects():
    """What an outside service that honours idempotency keys has done."""
    lines = Path(os.environ["EFFECTS"]).read_text().splitlines()
    return list(dict(line.split(" ", 1) for line in lines).values())


@step
def do(what):
    with open(os.environ["EFFECTS"], "a") as file:
        file.write(f"{current_job().idempotency_key} {what}\n")
    return what


@step
async def do_async(what):
    return do(what)


@workflow
def square(n: int) -> int:
    return n * n


@workflow
def remind(pauses: list[float]) -> None:
    for seconds in pauses:
        sleep(seconds)
        do("mail")


@workflow
def debounce(session: Session, text: str, quiet_s: float) -> None:
    text = session.wait_for("text", timeout_s=DAY)
    while newer := session.wait_for("text", timeout_s=quiet_s, default=None):
        text = newer
    do(text)


@workflow
def load(session: Session) -> None:
    for part in (1, 2, 3):
        do(part)
        session["progress"] = part
        sleep(0.1)


@workflow
def fan_out(session: Session, count: int) -> int:
    children = [session.submit(square, n) for n in range(count)]
    session.wait_for(children, timeout_s=DAY)
    return sum(child.result() for child in children)


@workflow
def parent(session: Session) -> int:
    return session.submit(square, 7).result() + 1


@step
def export(session: Session, pause_s: float) -> str:
    if "ready" not in session:
        raise RetryLater(pause_s)
    return "ready"


@workflow
def poll(session: Session, pause_s: float) -> None:
    do(export(session, pause_s))


@step(retries=1, retry_delay_s=0.1)
def flaky(n: int) -> None:
    is_first = str(n) not in effects()
    do(n)
    if is_first:
        raise ConnectionError


@workflow
def retry_each() -> None:
    for n in range(4):
        flaky(n)


@workflow
def consume(session: Session, tenant: str) -> None:
    if n := session.wait_for(tenant, timeout_s=DAY):
        do(session.submit(square, n).result())
        return current_job().restart(tenant=tenant)
    return None


def reserve(transaction) -> bool:
    if transaction["stock"] < 1:
        return False
    transaction["stock"] -= 1
    return True


@workflow
def checkout(session: Session, order: str) -> str:
    if not session.transact(reserve):
        return "sold out"
    do(f"link {order}")
    if session.wait_for(f"paid-{order}", timeout_s=DAY, default=False):
        return do(f"ship {order}")
    session.add("stock")
    return "unpaid"


@workflow
async def race(session: AsyncSession) -> None:
    waits = [asyncio.create_task(session.wait_for(name, timeout_s=DAY)) for name in ("paid", "withdrawn")]
    [winner], _ = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
    await do_async(winner.result())


@workflow
def deposit(session: Session, amount: int) -> None:
    if session.get("closed"):
        raise Declined(code=1)
    session.add("balance", amount)


@workflow
def transfer(session: Session, to: str, amount: int) -> None:
    session.add("balance", -amount)
    try:
        with connect() as client:
            client.session(to).submit("deposit", amount=amount).result()
    except Exception:
        session.add("balance", amount)
        raise


@workflow
def rent(session: Session) -> None:
    do("create")
    meter = session.submit(remind, [DAY])
    try:
        session.wait_for("returned", timeout_s=DAY)
    finally:
        meter.stop()
        sleep(0.1)
        do("delete")


@workflow
def refunds(session: Session, amounts: list[int]) -> list[str]:
    approvers = []
    for amount in amounts:
        if answer := session.ask({"refund": amount}, by=["staff-*", "boss"], timeout_s=DAY, default=False):
            do(amount)
            approvers.append(answer.by)
    return approvers


@step
def book_hotel(session: Session) -> None:
    session["hotel"] = "booked"
    if "rooms" not in session:
        raise Declined(code=7)


@workflow
def trip(session: Session, compensates: bool) -> None:
    do("flight")
    try:
        book_hotel(session)
    except Declined as error:
        if compensates and error.code == 7:
            do("cancel flight")
        raise


@step
async def slow(session: AsyncSession) -> None:
    try:
        await session.put("slow", "started")
        await asyncio.sleep(DAY)
    finally:
        do("cancelled")


@workflow
async def give_up(session: AsyncSession) -> None:
    try:
        await asyncio.wait_for(slow(session), 1)
    except TimeoutError:
        await do_async("fallback")


@step
def edit_in_step(session: Session) -> list:
    session["new"] = [1]
    session.append("new", 2)
    del session["old"]
    session.submit("square", n=2, job_name="from-step")
    return [
        session.add("n"),
        session.append("log", "c"),
        session.last("log", 2),
        session.names(),
        session.get_many("new", "old", default=0),
    ]


@workflow
def edit(session: Session) -> list:
    session["old"] = session["gone"] = 0
    seen = [session.setdefault("n", 1), session.set("n", 2, expected_version=1), session.add("n", 3)]
    seen += [session.change("n", lambda n: n * 2), session.extend("log", "abx"), session.pop_last("log")]
    seen += [dict(session.update({"old": 1})), "gone" in session]
    del session["gone"]
    with session.transaction() as transaction:
        transaction["n"] += 1
    try:
        session.set("gone", 1)
    except KeyError:
        sleep(0.1)
    return [*seen, *edit_in_step(session)]


@tool
async def shout(text: str) -> str:
    return text.upper()


@workflow
def without_session() -> list:
    client = connect()
    return [client.call("shout", text="a").value, client.submit(square, n=3).result()]
