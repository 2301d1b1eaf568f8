"""Tools that hold a slot, a thread or the event loop. Each creates `GATE.begun`, and waits for `GATE`."""

import asyncio
import os
import threading
import time
from pathlib import Path

from snakepit import step, tool, workflow

TASKS: list[asyncio.Task[None]] = []


def wait_for(gate: str) -> None:
    Path(f"{gate}.begun").touch()
    while not os.path.exists(gate):
        time.sleep(0.01)


@tool
def hold(gate: str) -> int:
    wait_for(gate)
    return threading.get_native_id()


@tool(thread_sensitive=True)
def hold_thread(gate: str) -> int:
    return hold(gate)


@tool
async def hold_async(gate: str) -> None:
    await asyncio.to_thread(wait_for, gate)


@tool
async def block_loop(gate: str) -> None:
    wait_for(gate)


@tool
async def block_loop_later(gate: str) -> None:
    async def block() -> None:
        await asyncio.sleep(0.1)
        wait_for(gate)

    TASKS.append(asyncio.create_task(block()))


@tool
def pid() -> int:
    return os.getpid()


@tool
async def pid_async() -> int:
    return os.getpid()


@step
def sync_step(gate: str) -> int:
    with Path(f"{gate}.runs").open("a") as runs:
        runs.write(f"{os.getpid()}\n")
    wait_for(gate)
    return os.getpid()


@step
async def async_step(gate: str) -> None:
    await asyncio.to_thread(wait_for, gate)


@workflow
def in_order(gates: list[str]) -> list[int]:
    return [sync_step(gate) for gate in gates]


@workflow
async def in_parallel(branches: list[list[str]]) -> None:
    async def run(gates: list[str]) -> None:
        for gate in gates:
            await async_step(gate)

    await asyncio.gather(*map(run, branches))


class Wildcard:
    __thread_safe__ = True

    async def execute_tool(self, tool_name, arguments, context):
        wait_for(arguments["gate"])


class AsyncHook:
    async def initialize(self) -> None:
        pass

    @tool
    async def block_loop(self, gate: str) -> None:
        wait_for(gate)

    @tool
    def sync(self) -> None:
        pass
