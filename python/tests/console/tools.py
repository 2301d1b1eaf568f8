"""Tools for the tests of the console."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Literal

from snakepit import Session, Transaction, tool, workflow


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
    notes = session.get("notes", [])
    if waits:
        session["has_read"] = True
        while "go" not in session:
            time.sleep(0.02)
    session["notes"] = [*notes, text]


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
