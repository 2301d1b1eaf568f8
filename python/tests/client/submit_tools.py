"""Tools with the kinds of parameters that the check of a submit must tell apart."""

from __future__ import annotations

import functools
from collections.abc import Callable
from datetime import timedelta
from typing import Any

from snakepit import Session, Transaction, current_job, durable, tool


def with_database(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def call(*, verbose: bool = False, **named: Any) -> Any:
        return function(database="db", **named)

    return call


@durable
def fetch(session: Session, region: str, data: Any = None) -> str:
    if region == "bad":
        raise ConnectionError("down")
    return region


@tool
def http(retries: int) -> int:
    return retries


@tool
def nothing() -> None:
    pass


@tool
def anything(**named: Any) -> list[str]:
    return sorted(named)


@tool
@with_database
def query(database: str, text: str) -> str:
    return f"{database}: {text}"


@tool
def plan(session: Transaction) -> None:
    session["planned"] = True
    session.submit("fetch", regoin="eu")


@tool
def merge(session: Transaction, names: list[str]) -> list[str]:
    return [session.job(name).result() for name in names]


@tool
def poll(session: Session, left: int, take_name: bool) -> None:
    if left:
        session.submit("poll", job_name="poll", replace_job=take_name, left=left - 1, take_name=take_name)
    session.append("polls", left)


@tool
def poll_atomic(session: Transaction, left: int, take_name: bool) -> None:
    if left:
        session.submit(
            "poll_atomic", job_name="poll", replace_job=take_name, left=left - 1, take_name=take_name
        )
    session.append("polls", left)


@tool
def throttled(header: str) -> None:
    if current_job().attempt == 1:
        error = ConnectionError("too many requests")
        vars(error)["retry_after_s"] = header or timedelta()
        raise error


@tool
def return_job(session: Session) -> Any:
    return session.submit("nothing")
