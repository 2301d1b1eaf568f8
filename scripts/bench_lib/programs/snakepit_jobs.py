"""Jobs of the tools in `job_tools`: ``python -m bench_lib.programs.snakepit_jobs ENDPOINTS``."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Mapping, Sequence
from typing import Any

from snakepit import AsyncClient, AsyncJob

from bench_lib.programs import driver, jobs

# Waiting jobs are spread over this number of sessions, and submitted in transactions of this size.
SESSIONS, BATCH = 4, 1000
DAY_S = 86_400


class Jobs:
    """Jobs without a session."""

    def __init__(self, client: AsyncClient, tool: str = "quick") -> None:
        self.client, self.tool = client, tool

    async def submit(self, number: int) -> AsyncJob:
        """Submit a job."""
        return await self.client.submit(self.tool, number=number)

    async def result(self, job: AsyncJob) -> Sequence[float]:
        """Wait for its result."""
        return list(await job.result(jobs.RESULT_S))

    async def add_waiting(self, request: Mapping[str, Any]) -> object:
        """Submit jobs that are due at different times of the next day."""

        async def fill(place: int) -> None:
            session = await self.client.create_session(f"waiting-{place}")
            numbers = range(place, request["count"], SESSIONS)
            for first in range(0, len(numbers), BATCH):
                async with session.transaction() as draft:
                    for number in numbers[first : first + BATCH]:
                        draft.submit("quick", number=number, delay_s=DAY_S + number * 7919 % DAY_S)

        await asyncio.gather(*map(fill, range(SESSIONS)))
        return {}

    async def measure(self, clients: int, window: driver.Window) -> dict[str, Any]:
        """Measure jobs, or writes with the same pauses as in the operation `start`."""
        if window.op != "set":
            return await jobs.run(self, clients, window)
        session, calls = await self.client.create_session("written"), 0
        await session.put("number", calls)
        while not window.over():
            await asyncio.sleep(jobs.IDLE_S)
            started, calls = time.perf_counter(), calls + 1
            await session.set("number", calls)
            window.done(started)
        return window.row(clients) | {"calls": calls, "lost": calls - await session.get("number")}


async def main() -> None:
    """Measure until standard input ends."""
    out = driver.responses()
    async with AsyncClient(sys.argv[1], spread=True) as client:
        queue = Jobs(client)
        await jobs.serve(queue.measure, out, {"add_waiting": queue.add_waiting})


if __name__ == "__main__":
    asyncio.run(main())
