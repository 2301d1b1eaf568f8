"""Jobs that a replay leads astray, and similar ones that are safe."""

import contextlib

from snakepit import RetryLater, Session, Transaction, current_job, durable, step, tool, workflow


def _sleep(session):
    session.wait_for("never", timeout_s=60, default=None)


def _postpone(times=1):
    if current_job().attempt <= times:
        raise RetryLater(0)


@step(each_call=True)
def pay(key: object) -> None:
    if key == "secret card":
        raise ConnectionError(key)


@step(each_call=True)
def pay_somehow() -> None:
    try:
        pay("secret card")
    except ConnectionError:
        pay("wallet")


@durable
def mail() -> None:
    pass


@durable
def discards(session: Transaction) -> None:
    session["stock"] = "secret"
    session.submit("mail")
    _sleep(session)


@durable
def writes(session: Session) -> None:
    session["stock"] = "secret"
    session.update({"stock": "secret"})
    session.submit("mail")
    _sleep(session)


@durable
def falls_back(session: Session) -> None:
    with contextlib.suppress(ConnectionError):
        pay("secret card")
    _sleep(session)


@durable
def changes_key() -> None:
    pay("same")
    pay(current_job().attempt)
    pay_somehow()
    _postpone()


@durable
def moves() -> None:
    step(lambda: None, name=f"module{current_job().attempt}.pay")()
    _postpone()


@durable
def polls() -> None:
    pay("status")
    _postpone(2)


@durable
def is_safe(session: Session) -> None:
    step(lambda: session.add("stock", -1), name="reserve")()
    session.submit("mail", job_name="mail")
    for _ in range(3):
        pay_somehow()
        _sleep(session)
        pay("instalment")
    session["done"] = True


@tool
def credit(session: Session) -> None:
    session["credit"] += 1


@workflow
def credit_in_workflow(session: Session) -> None:
    session["credit"] += 1
