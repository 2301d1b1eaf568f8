"""One-way calls of Restate: ``python -m bench_lib.programs.restate_jobs URL…``."""

from __future__ import annotations

import asyncio
import itertools
import sys
from collections.abc import Sequence
from functools import partial
from typing import Any

import aiohttp  # type: ignore[import-not-found]

from bench_lib.programs import driver, jobs


class OneWayCalls:
    """Successive requests go to successive nodes. Connections stay open."""

    def __init__(self, client: Any, urls: list[str]) -> None:
        self.client, self.urls = client, itertools.cycle(urls)

    async def submit(self, number: int) -> str:
        """Send a call, and return the id of its invocation."""
        async with self.client.post(f"{next(self.urls)}/Jobs/quick/send", json=number) as response:
            return str((await response.json())["invocationId"])

    async def result(self, invocation: str) -> Sequence[float]:
        """Wait for its result."""
        async with self.client.get(f"{next(self.urls)}/restate/invocation/{invocation}/attach") as response:
            return list(await response.json())


async def main() -> None:
    """Measure until standard input ends."""
    out = driver.responses()
    options = {"connector": aiohttp.TCPConnector(limit=0), "cookie_jar": aiohttp.DummyCookieJar()}
    limit = aiohttp.ClientTimeout(total=jobs.RESULT_S)
    async with aiohttp.ClientSession(raise_for_status=True, timeout=limit, **options) as client:
        await jobs.serve(partial(jobs.run, OneWayCalls(client, sys.argv[1:])), out)


if __name__ == "__main__":
    asyncio.run(main())
