"""An adapter for the worker's tests, as a module."""

from __future__ import annotations

import asyncio
import dataclasses
import datetime
import gc
import os
import pathlib
import random
import resource
import signal
import subprocess
import sys
import threading
import time
from collections.abc import AsyncIterator, Iterator
from typing import Any, NamedTuple

from snakepit import AsyncSession, Session, StreamChunk, telemetry, tool

RAN: list[str] = []
YIELDED = [0]
THREE = threading.Barrier(3)
_POLL_S = 0.005


@tool("Give it back.", idempotent=True, metadata={"cost": "low"})
def echo(value: Any = None, factor: int = 1) -> Any:
    return value


@tool
def spin(calls: int) -> None:
    """Run only Python code until this number of calls does so. With a global lock, no other call begins."""
    sys.setswitchinterval(3600)
    RAN.append("spin")
    while len(RAN) < calls:
        pass


@tool
def ran() -> list[str]:
    """The calls that have run so far."""
    return RAN


@tool
def nap(ms: int, mark: str = "") -> str:
    RAN.append(mark)
    time.sleep(ms / 1000)
    return threading.current_thread().name


@tool
async def nap_async(ms: int) -> int:
    await asyncio.sleep(ms / 1000)
    return ms


@tool
def hold(gate: str, mark: str = "") -> str:
    """Wait until the test opens the gate."""
    RAN.append(mark)
    while not os.path.exists(gate):
        time.sleep(_POLL_S)
    return threading.current_thread().name


@tool
def hold_on_signal(gate: str, entered: str) -> None:
    """Make SIGUSR1 hold the main thread until the test opens the gate."""

    def handle(*_: object) -> None:
        pathlib.Path(entered).touch()
        hold(gate)

    signal.signal(signal.SIGUSR1, handle)


@tool
async def hold_async(gate: str) -> bool:
    while not os.path.exists(gate):  # noqa: ASYNC110, ASYNC240
        await asyncio.sleep(_POLL_S)
    return True


@tool
def meet() -> str:
    """Wait until three calls run at the same time."""
    THREE.wait()
    return threading.current_thread().name


@tool
async def clean_up(gate: str) -> None:
    """Wait until cancelled, then release what the tool has used, until the gate opens."""
    try:
        await asyncio.Event().wait()
    finally:
        RAN.append("cancelled")
        await hold_async(gate)
        RAN.append("cleaned up")


class DeadlineExceeded(Exception):
    """Has the same name as the error of a call that the worker stops at its deadline."""


@tool
def exceed() -> None:
    raise DeadlineExceeded


@tool
def fail() -> None:
    raise ValueError("as asked")


@tool
def leave() -> None:
    sys.exit(5)


@tool
def odd() -> object:
    return object()


@tool
def deep(levels: int) -> Any:
    value: Any = object()
    for _ in range(levels):
        value = [value]
    return value


class Point(NamedTuple):
    x: int
    y: Any


@tool
def objects() -> dict[str, Any]:
    return {
        "point": Point(1, (2,)),
        "day": datetime.date(2024, 2, 29),
        "set": {1},
        "bytes": b"x",
        "nan": {"deep": [float("inf")]},
    }


@dataclasses.dataclass
class Note:
    text: str
    when: datetime.date
    tags: set[str]


@tool
def annotated(day: datetime.date, answers: list[Note]) -> list[Any]:
    note = answers[0]
    later = dataclasses.replace(note, when=day + datetime.timedelta(days=1))
    return [type(day).__name__, type(note).__name__, type(note.tags).__name__, later]


@tool
def event() -> threading.Event:
    """Its result cannot be sent."""
    RAN.append("event")
    return threading.Event()


@tool
def stream_objects() -> Iterator[StreamChunk]:
    yield StreamChunk(Point(1, datetime.date(2024, 2, 29)), is_final=True)


@tool
def arrays() -> dict[str, Any]:
    import numpy as np

    return {
        "array": np.array([[1.0, np.inf], [2.0, 3.0]]),
        "scalar": np.int64(7),
        "date": np.array(["2024-02-29"], dtype="datetime64[D]"),
        "path": pathlib.PurePosixPath("a/b"),
    }


class Full(Exception):
    hint = "take smaller batches"


@tool
def fail_with_hint() -> None:
    raise Full("no memory is left")


@tool
def big(size: int) -> str:
    return "x" * size


@tool
def say(text: str) -> None:
    print(text)


@tool
def say_both(text: str) -> None:
    sys.stdout.write(f"out {text}")
    print(f"err {text}", file=sys.stderr)


@tool
def say_and_fail(text: str) -> None:
    print(text)
    raise ValueError(text)


@tool
def say_and_return(lines: int, size: int) -> str:
    say_many(lines)
    return "x" * size


@tool
def say_many(lines: int) -> None:
    for n in range(lines):
        print("ä", n)


@tool
def say_below(text: str) -> None:
    os.write(1, text.encode() + b"\n")


@tool
def say_stream(n: int) -> Iterator[int]:
    for i in range(n):
        print(i)
        yield i


@tool
async def say_stream_async(n: int) -> AsyncIterator[int]:
    for i in range(n):
        print(i)
        yield i


@tool
def chat(mark: str, times: int) -> None:
    for _ in range(times):
        print(mark)
        time.sleep(0.02)


@tool
async def chat_async(mark: str, times: int) -> None:
    for _ in range(times):
        print(mark)
        await asyncio.sleep(0.02)


@tool
async def chat_threaded(mark: str, times: int) -> None:
    await asyncio.to_thread(chat, mark, times)


@tool
def fail_with(text: str) -> None:
    raise RuntimeError(text)


@tool
async def block_async(gate: str) -> str:
    """Block the event loop until the gate opens."""
    return hold(gate, "blocks")


@tool
async def thread_async() -> str:
    return threading.current_thread().name


@tool
def count_slowly(gate: str) -> Iterator[int]:
    yield 0
    hold(gate)
    yield 1


@tool
def measure() -> None:
    telemetry.emit("model.loaded", {"bytes": 12, "share": 0.5}, {"name": "tiny"})
    with telemetry.span("model.fit", kind="ridge") as event_metadata:
        event_metadata["rounds"] = 3


@tool
async def measure_async() -> None:
    await asyncio.to_thread(measure)


@tool
def count(n: int) -> Iterator[Any]:
    try:
        for i in range(n):
            YIELDED[0] = i + 1
            yield StreamChunk({"n": i}, is_final=i == n - 1) if i % 2 else i
        return
    finally:
        RAN.append("closed")


@tool
async def count_async(n: int) -> AsyncIterator[int]:
    for i in range(n):
        YIELDED[0] = i + 1
        yield i


@tool
def yielded() -> int:
    return YIELDED[0]


@tool
async def yielded_async() -> int:
    return YIELDED[0]


@tool
def break_off() -> Iterator[int]:
    yield 1
    raise RuntimeError("half way")


@tool(supports_streaming=True)
async def prepare_stream(sendable: bool) -> Iterator[int]:
    def items() -> Any:
        yield 1
        return "done" if sendable else object()

    return items()


@tool
def put(session: Session, name: str, value: Any) -> str:
    session[name] = value
    return session.id


@tool
def look(name: str, ctx: Session) -> Any:
    return ctx[name]


@tool
async def look_async(session: Session, name: str) -> Any:
    return session[name]


@tool
async def keep_async(session: AsyncSession, name: str, value: Any) -> Any:
    await session.put(name, value)
    return await session.get(name)


@tool
async def keep_all_async(values: list[int], ctx: AsyncSession | None = None) -> AsyncIterator[int]:
    assert ctx is not None
    for value in values:
        yield await keep_async(ctx, "x", value)


@tool
def keep_in_own_loop(session: AsyncSession, name: str, value: Any) -> Any:
    return asyncio.run(keep_async(session, name, value))


@tool(thread_sensitive=True)
def where(ms: int = 0) -> str:
    time.sleep(ms / 1000)
    return threading.current_thread().name


@tool
def hog(seconds: float) -> None:
    ends = time.monotonic() + seconds
    while time.monotonic() < ends:
        pass


@tool
def use_up_files(ms: int) -> None:
    """Wait in a process that can open no more files."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    time.sleep(ms / 1000)


@tool
def facts(name: str) -> dict[str, Any]:
    """Facts about the process, and one variable of its environment."""
    return {
        "pid": os.getpid(),
        "parent": os.getppid(),
        "group": os.getpgid(0),
        "argv": sys.argv[1:],
        "stdin": os.readlink("/proc/self/fd/0"),
        "ignored": [n.name for n in (signal.SIGTERM,) if signal.getsignal(n) == signal.SIG_IGN],
        "mark": os.environ.get(name),
        "collects": gc.isenabled(),
        "random": random.random(),
    }


@tool
def child_environment(name: str) -> str:
    """The value of an environment variable in a process that this tool starts."""
    program = "import os, sys; print(os.environ.get(sys.argv[1], ''))"
    completed = subprocess.run(
        [sys.executable, "-c", program, name], capture_output=True, text=True, check=True
    )
    return completed.stdout.strip()


def not_a_tool() -> None:
    raise AssertionError
