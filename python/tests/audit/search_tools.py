"""Tools that leave many kinds of events in the log."""

import time
from collections.abc import Iterator
from pathlib import Path

from snakepit import Session, Transaction, durable, step, tool, workflow


@tool
def echo() -> str:
    return "echo"


@tool
def fail() -> None:
    raise ValueError("no funds")


@tool
def words() -> Iterator[str]:
    yield from ("one", "two")


@tool
def charge(session: Transaction) -> None:
    session["charged"] = True


@step
def reserve() -> str:
    return "reserved"


@durable(serial=True)
def ship(session: Session) -> str:
    session["shipped"] = True
    return reserve()


@workflow
def approve(session: Session) -> bool:
    return bool(session.ask("may I?", by="*", timeout_s=3600).value)


@tool
def hold(path: str) -> None:
    while not Path(path).exists():
        time.sleep(0.05)
