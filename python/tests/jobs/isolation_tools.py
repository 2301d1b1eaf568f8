"""Healthy and faulty tools that share a worker."""

from __future__ import annotations

import os
import time
from pathlib import Path

from snakepit import Transaction, durable, tool
from tests.jobs.outside import Outside
from tests.jobs.waiting_tools import echo, hold  # noqa: F401

if gate := os.environ.get("START_GATE"):
    while not Path(gate).exists():
        time.sleep(0.02)
    if Path(gate).read_text():
        raise ImportError("this version is broken")


@tool
def crash(outside: str, neighbours: int) -> None:
    """Kill the worker. The first time, wait for the other jobs."""
    Outside(outside).note("crash")
    while len(Outside(outside).visits("healthy")) < neighbours:
        time.sleep(0.02)
    time.sleep(0.3)
    os._exit(9)


@durable(running_max=1, timeout_s=1, retries=1, retry_delay_s=0)
def limited(outside: str) -> None:
    Outside(outside).hold("limited")


@tool
def increment(session: Transaction, outside: str) -> None:
    Outside(outside).note("run")
    session["n"] = session.get("n", 0) + 1
