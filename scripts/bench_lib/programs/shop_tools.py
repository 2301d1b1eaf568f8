"""The adapter of `scripts/bench shop`."""

from __future__ import annotations

from pathlib import Path

from snakepit import Session, sleep, step, tool, workflow

MONTH_S = 30 * 86400


@step(retries=0)
def charge(*, is_declined: bool) -> None:
    """Stand for a payment."""
    if is_declined:
        raise ConnectionError("the card was declined")


@workflow
def order(session: Session, fate: str) -> None:
    """Take a payment, and then finish, sleep or ask, unless it fails."""
    charge(is_declined=fate == "fails")
    session["status"] = "paid"
    if fate == "sleeps":
        sleep(MONTH_S)
    if fate == "asks":
        session.ask("Ship it?", by="*", timeout_s=MONTH_S)


@tool
def mail(to: str, outbox: str = "") -> None:
    """Stand for a job without a session. Each run adds a line to the outbox, if there is one."""
    if outbox:
        with Path(outbox).open("a") as file:
            file.write(f"{to}\n")


@tool
def track() -> None:
    """Stand for a plain call."""
