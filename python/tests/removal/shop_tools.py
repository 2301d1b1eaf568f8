"""A shop whose workflows finish, wait, fail, and have children in other sessions."""

import dataclasses
import sys

from snakepit import Session, Transaction, connect, durable, step, tool, workflow

YEAR_S = 365 * 86400
HIDING_PLACES = (
    "stdout",
    "stderr",
    "step-bytes",
    "step-object",
    "large-step-object",
    "result-bytes",
    "emitted",
)


@step(retries=0)
def charge(session: Session) -> int:
    if session.get("declined", False):
        raise ConnectionError("the card was declined")
    return session.add("charges")


@workflow
def order(session: Session, waits: bool = False) -> list:
    charges = charge(session)
    return [charges, session.wait_for("go", timeout_s=YEAR_S) if waits else None]


@workflow
def parent(session: Session, child_session: str) -> list:
    result = connect().submit("order", child_session, job_name="child").result()
    session["has_child"] = True
    return [result, session.wait_for("go", timeout_s=YEAR_S)]


@tool
def count(session: Transaction) -> int:
    session["n"] = session.get("n", 0) + 1
    return session["n"]


@durable(rate="1/h")
def hourly() -> None:
    pass


@tool
def echo(value: str = "") -> str:
    return value


@dataclasses.dataclass
class Card:
    owner: str
    notes: str = ""


@step
def produce(session: Session, kind: str, backwards: str) -> object:
    secret = backwards[::-1]
    if kind == "emitted":
        for letter in secret:
            session.emit("parts", letter)
    values = {
        "step-bytes": secret.encode(),
        "step-object": (Card(secret), {1, 2}),
        "large-step-object": Card(secret, notes="long " * 10_000),
    }
    return values.get(kind)


@workflow
def hides(session: Session, kind: str, backwards: str) -> bytes:
    produce(session, kind, backwards)
    if kind in ("stdout", "stderr"):
        print(backwards[::-1], file=getattr(sys, kind))
    return backwards[::-1].encode() if kind == "result-bytes" else b""
