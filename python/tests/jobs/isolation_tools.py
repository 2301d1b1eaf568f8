"""Healthy and faulty tools that share a worker."""

from __future__ import annotations

import asyncio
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


@tool
async def hold_async(outside: str) -> None:
    Outside(outside).note("healthy")
    if len(Outside(outside).visits("healthy")) == 1:
        await asyncio.Event().wait()


@tool
async def block_loop() -> None:
    time.sleep(3600)  # noqa: ASYNC251


@tool
def exit_now() -> None:
    os._exit(9)


class ApiError(Exception):
    def __getattr__(self, name: str) -> object:
        raise KeyError(name)


@tool
def fail(is_odd: bool) -> None:
    raise ApiError("odd") if is_odd else ValueError("long " * 10_000)


@durable(running_max=1, timeout_s=1, retries=1, retry_delay_s=0)
def limited(outside: str) -> None:
    Outside(outside).hold("limited")


@tool
def increment(session: Transaction, outside: str) -> None:
    Outside(outside).note("run")
    session["n"] = session.get("n", 0) + 1
