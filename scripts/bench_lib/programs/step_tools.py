"""The adapter of the workers that read and write their session."""

from __future__ import annotations

from snakepit import Session, Transaction, tool


@tool("Count the call and keep its text. The changes are written together.")
def atomic(session: Transaction, text: str) -> int:
    """Read two variables, and write both."""
    count: int = session.get("count", 0) + 1
    session.get("last")
    session["count"], session["last"] = count, text
    return count


@tool("Count the call and keep its text. Each read and each write is a request.")
def plain(session: Session, text: str) -> int:
    """Read two variables, and write both."""
    count: int = session.get("count", 0) + 1
    session.get("last")
    session["count"], session["last"] = count, text
    return count
