"""Tools for the tests of who may see and run jobs."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator

from snakepit import Session, Transaction, tool


@tool
def echo(text: str) -> str:
    """Return the text."""
    return text


@tool
def fail(text: str) -> None:
    """Raise an error that quotes the text."""
    raise ValueError(text)


@tool
def hold(text: str, gate: str) -> Iterator[str]:
    """Report the text as progress, and return it when the file `gate` exists."""
    yield text
    while not os.path.exists(gate):
        time.sleep(0.01)
    yield text


@tool
def result_of(session: Session, text: str) -> str:
    """Return the result of the job whose name is the text."""
    return str(session.job(text).result(timeout_s=600))


@tool
def submit_plain(session: Session, text: str) -> None:
    """Submit a job whose name is the text."""
    session.submit("echo", job_name=text, text=text)


@tool
def submit_atomic(session: Transaction, text: str) -> None:
    """Submit a job whose name is the text, in a commit."""
    session.submit("echo", job_name=text, text=text)
