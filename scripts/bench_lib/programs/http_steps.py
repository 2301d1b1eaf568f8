"""Calls of the service on Postgres, or of Restate: ``python -m bench_lib.programs.http_steps URL…``."""

from __future__ import annotations

import asyncio
import itertools
import sys
from typing import Any

import aiohttp  # type: ignore[import-not-found]

from bench_lib.programs import driver, steps


class Http:
    """Both systems have the same paths. Connections stay open."""

    def __init__(self, client: Any, urls: list[str]) -> None:
        self.client, self.urls = client, itertools.cycle(urls)

    async def create(self, session: str, _variables: int, _value_bytes: int, /) -> None:
        """Create a session."""
        await self._post(session, "create", "")

    async def step(self, _op: str, session: str, text: str, /) -> object:
        """Call the handler."""
        return await self._post(session, "step", text)

    async def count(self, session: str) -> int:
        """Read the count."""
        return await self._post(session, "count", "")

    async def _post(self, session: str, handler: str, text: str) -> int:
        async with self.client.post(f"{next(self.urls)}/Steps/{session}/{handler}", json=text) as response:
            return int(await response.read())


async def main() -> None:
    """Measure until standard input ends."""
    out = driver.responses()
    options = {"connector": aiohttp.TCPConnector(limit=0), "cookie_jar": aiohttp.DummyCookieJar()}
    async with aiohttp.ClientSession(raise_for_status=True, **options) as client:
        await steps.serve(Http(client, sys.argv[1:]), out)


if __name__ == "__main__":
    asyncio.run(main())
