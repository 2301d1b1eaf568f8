"""Tools with the kinds of parameters that the check of a submit must tell apart."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from snakepit import Session, Transaction, durable, tool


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
