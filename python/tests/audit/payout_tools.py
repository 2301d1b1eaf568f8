"""The tools of an audited service."""

from collections.abc import Iterator
from typing import Any

from snakepit import Session, Transaction, durable, step, tool


@step
def transfer(account: str, amount: int) -> str:
    return f"paid {amount} to {account}"


@durable
def payout(session: Session, account: str, amount: int) -> str:
    if amount > 100 and not session.wait_for("approved", by="web/staff-*", timeout_s=3600):
        return "declined"
    return transfer(account, amount)


@tool
def echo(value: Any = None) -> Any:
    return value


@tool
def words() -> Iterator[Any]:
    yield from ("one", {"two": 2}, b"\xff")


@tool
def fail() -> None:
    raise ValueError("no funds")


@tool
def overwrite(session: Transaction) -> None:
    session["limit"] = 0


@step
def statement_lines() -> Iterator[str]:
    yield from ["a line of a statement"] * 1_000


@durable
def statement() -> int:
    return len(list(statement_lines()))


@durable
def sign(session: Transaction) -> None:
    @step
    def signature() -> bytes:
        session["is_signed"] = True
        return b"\xff"

    signature()
