"""Orders that wait for payments, and parents that await children."""

import asyncio

from snakepit import RetryLater, Session, connect, current_job, durable, sleep, workflow

DAY = 86400


@workflow
def order(session: Session, by: str = "*", shared: bool = False, seconds: float = DAY):
    return session.wait_for("paid", timeout_s=seconds, by=by, shared=shared)


@durable
def durable_order(session: Session, by: str = "*", shared: bool = False, seconds: float = DAY):
    return session.wait_for("paid", timeout_s=seconds, by=by, shared=shared)


@workflow
def glance(session: Session):
    return session.wait_for("paid", timeout_s=0, default="unpaid")


@durable
def durable_glance(session: Session):
    return session.wait_for("paid", timeout_s=0, default="unpaid")


@workflow
def instalments(session: Session, paid: list[int]):
    paid = [*paid, session.wait_for("paid", timeout_s=DAY)]
    return paid if len(paid) == 2 else current_job().restart(paid=paid)


@durable
def invoice() -> str:
    return current_job().idempotency_key


@workflow
def bill(session: Session, customers: list[str]):
    for customer in customers:
        connect().session(customer).submit("invoice", job_name="invoice")


@durable
def poll_bank() -> None:
    raise RetryLater(DAY)


@workflow
def payout(session: Session):
    try:
        session.submit("invoice", job_name="transfer", delay_s=DAY).result()
    except asyncio.CancelledError:
        session["refunded"] = True
        raise


@workflow
def parent(
    session: Session, tool: str, target: str, pause: float = 0, awaits: bool = True, name: str = "child"
):
    options = {"job_name": name} if name else {}
    child = connect().session(target).submit(tool, delay_s=pause, **options)
    return child.result() if awaits else sleep(DAY)


@workflow
def pipeline(session: Session):
    first = session.submit("invoice", job_name="first", delay_s=DAY)
    session.wait_for([first, session.submit("invoice", job_name="second", when_ended=[first])], timeout_s=DAY)


@workflow
def observer(session: Session):
    return session.job("child").result()
