"""Waits for conditions, and for the end of processes."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import TypeVar

import grpc

T = TypeVar("T")
# The limit for everything that must happen. A correct run stays far below it, also on a busy machine.
WAIT_S = 60.0
# The duration of everything that must be interrupted. If it is not, the test reaches its limit first.
FOREVER_S = 600
FOREVER_MS = 1000 * FOREVER_S


class Gate:
    """Holds tools in any process until the test opens it. They wait for a file."""

    def __init__(self, file: Path) -> None:
        self.path = str(file)

    def open(self) -> None:
        Path(self.path).touch()

    def close(self) -> None:
        Path(self.path).unlink()


def growing_limits(first_s: float) -> Iterator[float]:
    """Time limits for a test in which something must begin before its limit ends it.

    On a busy machine, a short limit can pass before this. Only then may the test take the next one.
    """
    limit_s = first_s
    while limit_s < WAIT_S:
        yield limit_s
        limit_s *= 2
    raise AssertionError("it has not begun within any limit")


def eventually(function: Callable[[], T], seconds: float = WAIT_S) -> T:
    """Retry until there is no gRPC error and no failed assertion, because workers may still be starting."""
    ends = time.monotonic() + seconds
    while True:
        began = time.monotonic()
        try:
            return function()
        except (grpc.RpcError, AssertionError):
            if time.monotonic() >= ends:
                raise
            # Slow checks, such as commands, get longer pauses, so that they leave the CPU to the nodes.
            time.sleep(min(max(0.05, 4 * (time.monotonic() - began)), 0.2))


def wait_until(condition: Callable[[], object], seconds: float = WAIT_S) -> None:
    """Wait until the condition is true."""

    def check() -> None:
        assert condition()

    eventually(check, seconds)


def is_alive(pid: int) -> bool:
    """Whether a process or one of its threads is running. A zombie is not."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return False
    return fields[0] not in "ZX" or int(fields[17]) > 1


def still_running(pids: Iterable[int], seconds: float = WAIT_S) -> list[int]:
    """The processes that are still running after this time."""
    ends = time.monotonic() + seconds
    while (remaining := [pid for pid in pids if is_alive(pid)]) and time.monotonic() < ends:
        time.sleep(0.02)
    return remaining
