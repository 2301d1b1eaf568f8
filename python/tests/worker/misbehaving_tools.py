"""Tools that disturb their thread, their event loop or their process."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import sqlite3
import sys
import threading
import time
import warnings
import weakref
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, NoReturn

from snakepit import durable, errors, tool, until_stopped
from tests.support.waiting import FOREVER_S, WAIT_S

DATABASE = sqlite3.connect(":memory:")
tenant: ContextVar[str] = ContextVar("tenant", default="unset")
tenant.set("from the import")


class Unprintable(Exception):
    def __str__(self) -> str:
        raise SystemExit(2)


@dataclass(frozen=True)
class Frozen(Exception):
    code: int


def _raise(error: BaseException) -> NoReturn:
    raise error


async def _raise_async(error: BaseException) -> None:
    raise error


@tool
def misbehave(how: str) -> Any:
    match how:
        case "exit":
            sys.exit(2)
        case "interrupt":
            raise KeyboardInterrupt
        case "cancelled":
            raise asyncio.CancelledError
        case "unprintable":
            raise Unprintable
        case "frozen cause":
            raise errors.Invalid("declined") from Frozen(1)
        case "recursion":
            return misbehave(how)
        case "exit in own loop":
            asyncio.run(_raise_async(SystemExit(2)))
        case "exit in returned coroutine":
            return _raise_async(SystemExit(2))
        case "set context":
            tenant.set("leaked")
    return tenant.get()


@tool
async def misbehave_async(how: str) -> Any:
    loop = asyncio.get_running_loop()
    match how:
        case "exit in subtask":
            await asyncio.gather(_raise_async(SystemExit(2)))
        case "exit in task group":
            async with asyncio.TaskGroup() as group:
                group.create_task(_raise_async(SystemExit(2)))
        case "exit in callback":
            loop.call_soon(sys.exit, 2)
        case "exit in thread":
            await asyncio.to_thread(sys.exit, 2)
        case "stop iteration in thread":
            await asyncio.to_thread(_raise, StopIteration())
        case "stop loop":
            loop.stop()
        case "cancel all tasks":
            for task in asyncio.all_tasks():
                task.cancel()
    return misbehave(how)


@tool
def thread_name() -> str:
    return threading.current_thread().name


CROWD = 50
_everyone = threading.Barrier(CROWD, timeout=WAIT_S)


@tool
def meet() -> int:
    return _everyone.wait()


@tool
async def meet_in_thread() -> int:
    return await asyncio.to_thread(_everyone.wait)


def _query_then_hang() -> Iterator[int]:
    yield DATABASE.execute("select 7").fetchone()[0]
    while True:
        # Like the retry loop of an SDK.
        with contextlib.suppress(Exception):
            time.sleep(FOREVER_S)


@durable(thread_sensitive=True, idle_timeout_s=0.2)
def falls_silent() -> Iterator[int]:
    yield from until_stopped(_query_then_hang())


@durable(thread_sensitive=True, idle_timeout_s=FOREVER_S)
def stoppable() -> Iterator[int]:
    yield from until_stopped(_query_then_hang())
    yield 8


@durable
def frames() -> Iterator[bytes]:
    for _ in range(12):
        yield bytes(3 << 20)


@durable
async def frames_async() -> AsyncIterator[bytes]:
    for frame in frames():
        yield frame


_leftovers: list[object] = []


@tool
async def leave_errors(text: str) -> None:
    _leftovers.append(asyncio.create_task(_raise_async(KeyError(text)), name=text))
    _leftovers.append(asyncio.create_task(_raise_async(SystemExit(text))))
    asyncio.get_running_loop().call_soon(int, text)
    victim = threading.Event()
    _leftovers.extend((weakref.ref(victim, lambda _: _raise(IndexError(text))), victim))
    warnings.simplefilter("always", UserWarning)
    for target in (os.stat, warnings.warn):
        thread = threading.Thread(target=target, args=(text,), name=text)
        thread.start()
        thread.join()
    release = threading.Event()
    with ThreadPoolExecutor() as pool:
        pool.submit(release.wait).add_done_callback(lambda _: _raise(OverflowError(text)))
        release.set()
    await asyncio.sleep(0)


@tool
async def collect_garbage() -> None:
    while _leftovers:
        _leftovers.pop()
    gc.collect()


@tool
def break_runtime(module: str, owner: str, method: str) -> None:
    setattr(getattr(sys.modules[f"snakepit.worker.{module}"], owner), method, None)


@durable(thread_sensitive=True)
async def stoppable_in_thread() -> AsyncIterator[object]:
    is_blocked = threading.Event()

    def block() -> None:
        is_blocked.set()
        threading.Event().wait()

    waiting = asyncio.create_task(asyncio.to_thread(until_stopped, block))
    yield await asyncio.to_thread(is_blocked.wait)
    await waiting
    yield "stopped"
