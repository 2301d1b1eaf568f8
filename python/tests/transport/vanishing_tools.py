"""Tools that note each run, and wait until the file `gate` exists."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

from snakepit import Transaction, durable, tool


def _run(gate: str) -> None:
    with Path(f"{gate}.runs").open("a") as runs:
        runs.write("x")
    while not Path(gate).exists():
        time.sleep(0.01)


@durable(serial=True)
def turn(session: Transaction, gate: str) -> Iterator[str]:
    yield "first"
    _run(gate)
    yield "second"


@tool
def plain(gate: str) -> Iterator[str]:
    _run(gate)
    yield "only"
