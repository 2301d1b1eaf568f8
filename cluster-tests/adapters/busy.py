"""Tools for the cluster tests: they write to files, stream, block their slot, and crash."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextvars import ContextVar

from snakepit import Session, StreamChunk, tool

_caller: ContextVar[str] = ContextVar("caller", default="")


def _append(path: str, line: str) -> None:
    # A single write, because many processes append to the same file.
    file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
    try:
        os.write(file, f"{line}\n".encode())
    finally:
        os.close(file)


@tool("Append a line, then block the slot.")
def append(path: str, line: str, ms: float = 0.0) -> int:
    """Leave one line in the file for each run."""
    _append(path, line)
    time.sleep(ms / 1000)
    return os.getpid()


@tool("Append a line, then block the slot; idempotent.", idempotent=True)
def append_again(path: str, line: str, ms: float = 0.0) -> int:
    """Like `append`, but retried if the call is lost."""
    _append(path, line)
    time.sleep(ms / 1000)
    return os.getpid()


@tool("Append a line, then block the slot until a file exists.")
def append_until(path: str, line: str, end: str) -> int:
    """Leave one line in the file for each run."""
    _append(path, line)
    while not os.path.exists(end):
        time.sleep(0.05)
    return os.getpid()


def _begin(path: str, line: str) -> str:
    """Return what an earlier call has left in the context, and the line."""
    _append(path, line)
    seen, _ = _caller.get(), _caller.set(line)
    return seen + line


@tool("Append a line, wait, and return it.")
def trace(path: str, line: str, ms: float) -> str:
    """Not idempotent, so never retried."""
    answer = _begin(path, line)
    time.sleep(ms / 1000)
    return answer


@tool("Append a line, wait on the event loop, and return it.")
async def trace_async(path: str, line: str, ms: float) -> str:
    """If it is cancelled, it needs some time to clean up."""
    answer = _begin(path, line)
    try:
        await asyncio.sleep(ms / 1000)
    except asyncio.CancelledError:
        await asyncio.sleep(0.02)
        _append(path, f"cleaned up {line}")
        raise
    return answer


@tool("Return the value.", idempotent=True)
def echo(value: object = None) -> object:
    """Return any value that can be sent."""
    return value


@tool("Return the id of the worker's process.", idempotent=True)
def pid() -> int:
    """Return the worker's process id."""
    return os.getpid()


@tool("Return an environment variable.", idempotent=True)
def variable(name: str) -> str:
    """Return an empty string if it is not set."""
    return os.environ.get(name, "")


@tool("Block a slot for some milliseconds.")
def hold(ms: float) -> float:
    """Not idempotent, so never retried."""
    time.sleep(ms / 1000)
    return ms


@tool("Kill the worker while a file exists.")
def crash(path: str) -> int:
    """Crash with SIGKILL."""
    if os.path.exists(path):
        os.kill(os.getpid(), signal.SIGKILL)
    return os.getpid()


@tool("Start a process in a new session, and do not wait for it.")
def leave_behind() -> int:
    """The worker does not end this process."""
    child = subprocess.Popen(["sleep", "600"], start_new_session=True)
    return child.pid


@tool("Set a variable, then fail.")
def set_and_fail(session: Session, name: str, value: int) -> None:
    """The variable keeps the new value."""
    session[name] = value
    raise ValueError("as asked")


@tool("Set a variable, then block the slot.")
def set_and_hold(session: Session, name: str, value: int, ms: float = 0.0) -> float:
    """The variable keeps the new value, even if the call fails later."""
    session[name] = value
    time.sleep(ms / 1000)
    return ms


def _count(path: str, count: int, ms: float, fail_at: int) -> Iterator[StreamChunk]:
    try:
        for number in range(count):
            if number == fail_at:
                raise ValueError("as asked")
            yield StreamChunk({"n": number}, is_final=number == count - 1)
            _append(path, f"given {number}")
            time.sleep(ms / 1000)
    finally:
        _append(path, "closed")


@tool("Count up in a stream.")
def count(path: str, count: int, ms: float = 0.0, fail_at: int = -1) -> Iterator[StreamChunk]:
    """Yield {"n": 0}, {"n": 1}, …. Write a line to the file for each chunk and for the end."""
    yield from _count(path, count, ms, fail_at)


@tool("Count up in a stream; idempotent.", idempotent=True)
def count_again(path: str, count: int, ms: float = 0.0, fail_at: int = -1) -> Iterator[StreamChunk]:
    """Like `count`, but retried if the call is lost."""
    yield from _count(path, count, ms, fail_at)


@tool("Count up in a stream, and wait after ten chunks; idempotent.", idempotent=True)
def count_until(path: str, count: int, end: str) -> Iterator[StreamChunk]:
    """Like `count_again`, but the later chunks follow only when the file `end` exists."""
    for number, chunk in enumerate(_count(path, count, 0, -1)):
        while number == 10 and not os.path.exists(end):
            time.sleep(0.005)
        yield chunk


@tool("Return a text of this length.", idempotent=True)
def letters(count: float) -> str:
    """The text can be larger than the log accepts."""
    return "x" * int(count)
