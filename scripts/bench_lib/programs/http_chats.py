"""Calls of the service in `postgres_chats`: ``python -m bench_lib.programs.http_chats URL…``."""

from __future__ import annotations

import asyncio
import itertools
import json
import sys
from collections.abc import AsyncIterator
from typing import Any

import aiohttp  # type: ignore[import-not-found]

from bench_lib.programs import chats, driver


class Http(chats.Chats):
    """See `chats.Chats`. Connections stay open."""

    def __init__(self, client: Any, urls: list[str], op: str) -> None:
        super().__init__(op)
        self.client, self.urls, self.next_urls = client, urls, itertools.cycle(urls)

    async def create(self, session: str, _variables: int, _value_bytes: int, /) -> None:
        """Create an empty session."""
        await self._post(session, "create")

    async def append(self, session: str) -> None:
        """Add two messages."""
        await self._post(session, "append")

    async def count(self, session: str) -> int:
        """Read the number of turns, or the count."""
        return int(await self._post(session, "turns" if self.appends else "count"))

    async def call(self, session: str, text: str) -> object:
        """Call the handler."""
        return await self._post(session, "step" if self.op == "atomic" else self.op, text)

    async def tokens(self, session: str, text: str) -> AsyncIterator[str]:
        """Read server-sent events."""
        async with self.client.post(self._url(session, self.op), json=text) as response:
            async for line in response.content:
                if line.startswith(b"data: "):
                    yield json.loads(line[6:])

    def _url(self, session: str, handler: str) -> str:
        # The turns of a chat go to one process, which keeps their order.
        url = self.urls[hash(session) % len(self.urls)] if self.appends else next(self.next_urls)
        return f"{url}/Steps/{session}/{handler}"

    async def _post(self, session: str, handler: str, text: str = "") -> Any:
        async with self.client.post(self._url(session, handler), json=text) as response:
            return json.loads(await response.read())


async def main() -> None:
    """Measure until standard input ends."""
    out = driver.responses()
    options = {"connector": aiohttp.TCPConnector(limit=0), "cookie_jar": aiohttp.DummyCookieJar()}
    async with aiohttp.ClientSession(raise_for_status=True, **options) as client:
        await chats.Runner(lambda op: Http(client, sys.argv[1:], op)).serve(out)


if __name__ == "__main__":
    asyncio.run(main())
