"""Tools for tests of jobs in pools. With START_GATE, the import waits for that file."""

from __future__ import annotations

import os
import time
from pathlib import Path

from snakepit import Session, Transaction, durable, tool


def _wait(gate: str) -> None:
    while gate and not Path(gate).exists():
        time.sleep(0.01)


_wait(os.environ.get("START_GATE", ""))


@tool
def hold(gate: str = "") -> int:
    """Wait until a file exists, and return the id of the process."""
    _wait(gate)
    return os.getpid()


@tool
def measured(gate: str = "", fails: bool = False) -> None:
    """Only the test of the metrics uses this name."""
    _wait(gate)
    if fails:
        raise ValueError("as asked")


@durable
def count(session: Session) -> int:
    return int(session.add("runs"))


@tool
def change_and_submit(session: Transaction, number: int, then: str) -> None:
    session["number"] = number
    session.submit(then)
