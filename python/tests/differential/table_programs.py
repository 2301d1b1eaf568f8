"""Jobs whose steps depend on tables that 0.9.0 misread. Each stops halfway until its session has `go`."""

from typing import Any

import pandas as pd

import snakepit
from snakepit import Session, durable, step, workflow

ID = 1234567890123456789
MISREAD = {"user": [ID, None]}
DECADES_S = 50 * 365 * 86400


@step
def pay(user: str) -> list[str]:
    return [user, snakepit.__version__]


@step
def load() -> pd.DataFrame:
    return pd.DataFrame({"user": pd.array([ID, None])})


def pay_first(users: pd.DataFrame) -> list[str]:
    return pay(str(int(users["user"][0])))


def fail_until_go(session: Session, paid: list[str]) -> list[str]:
    if "go" not in session:
        raise ValueError("not yet")
    return paid


@durable
def job_with_argument(session: Session, users: pd.DataFrame) -> Any:
    return fail_until_go(session, pay_first(users))


@durable
def job_with_result(session: Session) -> Any:
    return fail_until_go(session, pay_first(load()))


@workflow
def workflow_with_argument(session: Session, users: pd.DataFrame) -> Any:
    paid = pay_first(users)
    session.wait_for("go", timeout_s=DECADES_S, by="*")
    return paid


@workflow
def workflow_with_result(session: Session) -> Any:
    paid = pay_first(load())
    session.wait_for("go", timeout_s=DECADES_S, by="*")
    return paid
