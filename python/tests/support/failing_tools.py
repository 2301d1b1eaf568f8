"""Tools that raise, hang and crash."""

from __future__ import annotations

import asyncio
import ctypes
import logging
import resource
import sys
import time
from collections.abc import AsyncIterator, Iterator
from typing import Any

from snakepit import durable, tool
from tests.support.waiting import FOREVER_S

_RECORDS: list[dict[str, Any]] = []


class _Tracker(logging.Handler):
    """Sees what an error tracker sees, and prints."""

    def emit(self, record: logging.LogRecord) -> None:
        frames, frame = [], sys._getframe()
        while frame.f_back is not None:
            frames.append(frame.f_code.co_name)
            frame = frame.f_back
        error = record.exc_info[1] if record.exc_info else None
        _RECORDS.append({"error": repr(error), "job": vars(record).get("job_id"), "frames": frames})
        print("tracked", file=sys.stderr)


@tool
def track() -> list[dict[str, Any]]:
    logger = logging.getLogger("snakepit.tool")
    if not logger.handlers:
        logger.addHandler(_Tracker())
    return _RECORDS


def look_up(key: str) -> None:
    raise KeyError(key)


@tool
def fail(key: str) -> None:
    print("looking")
    look_up(key)


@tool
async def fail_async(key: str) -> None:
    print("looking")
    look_up(key)


@tool
def wrap(key: str) -> None:
    try:
        look_up(key)
    except KeyError as error:
        raise ValueError(key) from error


def sleep() -> None:
    print("sleeping")
    time.sleep(FOREVER_S)


async def sleep_async() -> None:
    print("sleeping")
    await asyncio.sleep(FOREVER_S)


@tool
def hang() -> None:
    sleep()


@durable(timeout_s=0.5)
def hang_durably() -> None:
    sleep()


@tool
async def hang_async() -> None:
    await sleep_async()


@tool
async def block_loop() -> None:
    sleep()


@tool
async def hang_in_generator() -> AsyncIterator[int]:
    yield 1
    await sleep_async()


@tool
def yield_forever() -> Iterator[int]:
    print("sleeping")
    while True:
        time.sleep(0.001)
        yield 1


@tool
def crash() -> None:
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    print("last words")
    ctypes.string_at(0)


@tool
def debug() -> None:
    breakpoint()
