"""The load of the drivers that submit jobs. It needs only the standard library.

Each job gets a new number. It returns this number, and the monotonic time at which its function started.
"""

from __future__ import annotations

import asyncio
import itertools
import time
from collections import Counter
from collections.abc import Sequence
from typing import Any, Protocol

from bench_lib.programs.driver import Window

# A job without a result after this time counts as lost.
RESULT_S = 30.0
# In the operation `start`, the system is idle for this long before each job.
IDLE_S = 0.02


class Queue(Protocol):
    """The client of a system."""

    async def submit(self, number: int, /) -> Any:
        """Return a handle when the system has the job on its disks."""

    async def result(self, handle: Any, /) -> Sequence[float]:
        """Wait until the system has recorded the result, and return it."""


class Tally:
    """The jobs of one measurement. Each that was acknowledged must give its own result."""

    def __init__(self, window: Window) -> None:
        self.window = window
        self.numbers = itertools.count()
        self.acknowledged: list[int] = []
        self.confirmed: set[int] = set()
        self.errors: Counter[str] = Counter()

    def add_result(self, number: int, result: Sequence[float], submitted: float) -> None:
        """Count a job. In the operation `start`, its latency ends when its function begins."""
        if result[0] == number:
            self.confirmed.add(number)
            # On Linux, this is the clock of `time.perf_counter` in all processes.
            waited_s = time.perf_counter() - result[1] if self.window.op == "start" else 0.0
            self.window.done(submitted + waited_s)

    def row(self, clients: int) -> dict[str, Any]:
        """Return rate and latencies, and the number of lost jobs."""
        counts = {"calls": len(self.acknowledged), "lost": len(set(self.acknowledged) - self.confirmed)}
        return self.window.row(clients) | {"errors": self.errors, **counts}


async def run(queue: Queue, clients: int, window: Window) -> dict[str, Any]:
    """Let each caller submit a job and wait for its result, until the window is over."""
    tally = Tally(window)

    async def call() -> None:
        while not window.over():
            if window.op == "start":
                await asyncio.sleep(IDLE_S)
            number, submitted = next(tally.numbers), time.perf_counter()
            try:
                handle = await queue.submit(number)
                tally.acknowledged.append(number)
                tally.add_result(number, await queue.result(handle), submitted)
            except Exception as error:
                tally.errors[type(error).__name__] += 1

    await asyncio.gather(*(call() for _ in range(clients)))
    return tally.row(clients)
