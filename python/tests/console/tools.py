"""Tools for the tests of the console."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Iterator
from typing import Literal

import snakepit
from snakepit import AsyncSession, Session, Transaction, tool, workflow


@tool
def step(session: Transaction, rate: float, mode: Literal["fast", "exact"] = "fast", label: str = "") -> dict:
    """Run one step of the search.

    Args:
        rate: The learning rate.
    """
    session["loss"] = session.get("loss", 1.0) * (1 - rate)
    return {"loss": session["loss"], "mode": mode, "label": label}


@tool
def note(session: Session, text: str, waits: bool = False) -> None:
    """Add a note carelessly. With `waits`, somebody else can add one between the read and the write."""
    notes = session.get("notes")
    if waits:
        session["has_read"] = True
        while "go" not in session:
            time.sleep(0.02)
    # Unlike an assignment, `set` overwrites a newer value.
    write = session.put if notes is None else session.set
    write("notes", [*(notes or []), text])


@tool
def count(to: int) -> Iterator[int]:
    """Count from 1."""
    yield from range(1, to + 1)


@tool
def fail() -> None:
    """Raise an exception."""
    raise ValueError("<b>wrong</b>")


@tool
def improve(session: Session, score: float, waits: bool = False) -> None:
    """Keep the best score. With `waits`, somebody else can change it between the first read and the write."""

    def better(best: float) -> float:
        if waits and "go" not in session:
            session["has_read"] = True
            while "go" not in session:
                time.sleep(0.02)
        return max(best, score)

    session.update("best", better, default=0.0)


@tool
def need(session: Session, name: str) -> object:
    """Return a variable, or raise an exception."""
    if name not in session:
        raise ValueError(f"<b>{name}</b> is missing")
    return session[name]


@tool
def approve(session: Session, name: str) -> object:
    """Wait for a variable."""
    return session.wait_for(name, by="staff-*", timeout_s=3600)


@tool
def work(session: Session) -> Iterator[str]:
    """Report progress until somebody sets `go`."""
    while "go" not in session:
        yield "begun"
        time.sleep(0.02)


@workflow
def confirm(session: Session, text: str) -> bool:
    session["asked"] = text
    return bool(session.ask(text, by="*", timeout_s=3600))


@snakepit.step
async def reserve(item: str) -> str:
    await asyncio.sleep(0.3)
    return f"{item} reserved"


@snakepit.step(retries=2, retry_delay_s=0.2)
async def check_credit() -> None:
    await asyncio.sleep(0.1)
    raise ConnectionError("the agency is down")


@snakepit.step
async def pay(session: AsyncSession, amount: int) -> None:
    await session.append("payments", amount)


@workflow
async def order(session: AsyncSession) -> str:
    await asyncio.gather(reserve("lamp"), reserve("desk"), check_credit(), return_exceptions=True)
    answer = await session.ask({"order": "A17", "amount": 40}, by="staff-*", timeout_s=3600)
    if not answer:
        return "denied"
    await pay(session, 40)
    return f"approved by {answer.by}"


@snakepit.step(retries=1, retry_delay_s=3600)
def load(session: Session) -> object:
    return session["data"]


@workflow
def backs_off(session: Session) -> object:
    return load(session)


@workflow
def falls_back(session: Session) -> None:
    card = session.submit("need", job_name="card", idempotent=True, name="data")
    session.wait_for("packed", timeout_s=3600)
    with contextlib.suppress(snakepit.errors.ToolError):
        card.result()


@workflow
def review(session: Session) -> None:
    try:
        session.ask("?", by="*", exclude_submitter=True, timeout_s=3600)
    finally:
        session["cleaned"] = True


@workflow
def diverges(session: Session) -> None:
    session[f"at-{time.time_ns()}"] = 1
    session.wait_for("go", timeout_s=3600)
