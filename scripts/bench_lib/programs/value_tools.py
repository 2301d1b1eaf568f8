"""Tools that pass values, and their caller, which prints the CPU time of each workload as JSON."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

import pandas as pd  # type: ignore[import-untyped]
from pydantic import BaseModel
from snakepit import Client, LocalCluster, step, tool, workflow

STEPS = 200
TABLE_ROWS = 100_000


class Line(BaseModel):
    """A line of an order."""

    id: int
    title: str
    price: Decimal
    added: datetime
    tags: list[str]
    note: str | None = None


@tool
def cpu_s() -> float:
    """Return the worker's CPU time so far."""
    return time.process_time()


@tool
def echo_lines(lines: list[Line]) -> list[Line]:
    """Return the argument."""
    return lines


@tool
def add(a: int, b: int) -> int:
    """Return the sum."""
    return a + b


@tool
def echo_table(table: pd.DataFrame) -> pd.DataFrame:
    """Return the argument."""
    return table


@step
def greet(number: int) -> str:
    """Return a short string."""
    return f"hello {number}"


@step
def load_table() -> pd.DataFrame:
    """Return a large table."""
    return new_table()


@workflow
def many_steps() -> None:
    """Run many small steps."""
    for number in range(STEPS):
        greet(number)


@workflow
def table_step() -> int:
    """Run one large step."""
    return len(load_table())


def new_table() -> pd.DataFrame:
    """Return a table whose JSON is below the limit for a value."""
    return pd.DataFrame({"id": range(TABLE_ROWS), "city": ["Oslo", "Rome"] * (TABLE_ROWS // 2)})


def cpu_ms(client: Client, work: Callable[[], Any], count: int) -> float:
    """Return the CPU time of the client and the worker for one run, after a run to warm up."""
    work()
    start_s = client.call(cpu_s).value + time.process_time()
    for _ in range(count):
        work()
    return (client.call(cpu_s).value + time.process_time() - start_s) / count * 1000


def main(project: str, binary: str) -> None:
    """Run the workloads on one node with one worker."""
    added, table = datetime(2027, 1, 5, 12, tzinfo=UTC), new_table()
    lines = [
        Line(id=n, title=f"item {n}", price=Decimal(n) / 100, added=added, tags=["new", "red"])
        for n in range(1000)
    ]
    cluster = LocalCluster(project=project, binary=binary, python=sys.executable, workers=1)
    with cluster, cluster.connect() as client:
        figures = {
            "a typed call with 1,000 models": cpu_ms(
                client, lambda: client.call(echo_lines, lines=lines), 10
            ),
            "a call with two scalars": cpu_ms(client, lambda: client.call(add, a=1, b=2), 2000),
            "a step with a string": cpu_ms(client, lambda: client.submit(many_steps).result(), 5) / STEPS,
            "a call with 100,000 rows": cpu_ms(client, lambda: client.call(echo_table, table=table), 2),
            "a step with 100,000 rows": cpu_ms(client, lambda: client.submit(table_step).result(), 2),
        }
    print(json.dumps(figures))
