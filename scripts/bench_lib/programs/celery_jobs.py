"""Tasks of Celery: ``BENCH_REDIS=redis://… python -m bench_lib.programs.celery_jobs``.

Celery has no client for asyncio. The callers share a few threads, so that their writes can share an fsync.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from bench_lib.programs import driver, jobs
from bench_lib.programs.celery_job_app import quick

THREADS = 4
START_S = 60


def _call(callers: int, tally: jobs.Tally) -> None:
    """Keep this number of tasks open, and wait for the oldest."""
    window = tally.window
    pending: deque[tuple[int, Any, float]] = deque()
    while pending or not window.over():
        try:
            if len(pending) < callers and not window.over():
                if window.op == "start":
                    time.sleep(jobs.IDLE_S)
                number, submitted = next(tally.numbers), time.perf_counter()
                pending.append((number, quick.delay(number), submitted))
                tally.acknowledged.append(number)
            elif pending:
                number, task, submitted = pending.popleft()
                tally.add_result(number, task.get(timeout=jobs.RESULT_S), submitted)
        except Exception as error:
            tally.errors[type(error).__name__] += 1


async def main() -> None:
    """Wait for a worker, then measure."""
    out = driver.responses()
    quick.delay(0).get(timeout=START_S)

    async def measure(clients: int, window: driver.Window) -> dict[str, Any]:
        tally = jobs.Tally(window)
        shares = [len(range(place, clients, THREADS)) for place in range(min(THREADS, clients))]
        await asyncio.gather(*(asyncio.wrap_future(threads.submit(_call, n, tally)) for n in shares))
        return tally.row(clients)

    with ThreadPoolExecutor(THREADS) as threads:
        await driver.serve_async(measure, out)


if __name__ == "__main__":
    asyncio.run(main())
