"""Calls of the tools in `chat_tools`: ``python -m bench_lib.programs.snakepit_chats ENDPOINTS``."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator
from typing import Any

from snakepit import AsyncClient

from bench_lib.programs import chats, driver, jobs
from bench_lib.programs.snakepit_jobs import Jobs


class Tools(chats.Chats):
    """See `chats.Chats`."""

    def __init__(self, client: AsyncClient, op: str) -> None:
        super().__init__(op)
        self.client = client

    async def create(self, session: str, _variables: int, _value_bytes: int, /) -> None:
        """Create an empty session."""
        await self.client.create_session(session)

    async def append(self, session: str) -> None:
        """Add two messages without a worker."""
        await self.client.session(session).extend("chat", [chats.message("user"), chats.message("assistant")])

    async def count(self, session: str) -> int:
        """Read the number of turns, or the variable."""
        variables = self.client.session(session)
        if not self.appends:
            return int(await variables.get("count", 0))
        # Without items, this only returns the length.
        return await variables.extend("chat", []) // 2

    async def call(self, session: str, text: str) -> object:
        """Call the tool, or write three times."""
        if self.op != "sets":
            return await self.client.call(self.op.removesuffix("_long"), session, text=text)
        return [await self.client.session(session).put("last", text) for _ in range(3)]

    def tokens(self, session: str, text: str) -> AsyncIterator[str]:
        """Submit a turn, and follow it."""
        return self.client.stream("answer", session, text=text, token_s=chats.TOKEN_S[self.op])


class Runner(chats.Runner):
    """Also measures jobs without a session."""

    def __init__(self, client: AsyncClient) -> None:
        super().__init__(lambda op: Tools(client, op))
        self.jobs = Jobs(client, "ordinary")

    async def measure(self, clients: int, window: driver.Window) -> dict[str, Any]:
        """Measure an operation."""
        if window.op == "jobs":
            return await jobs.run(self.jobs, clients, window)
        return await super().measure(clients, window)


async def main() -> None:
    """Measure until standard input ends."""
    out = driver.responses()
    async with AsyncClient(sys.argv[1]) as client:
        await Runner(client).serve(out)


if __name__ == "__main__":
    asyncio.run(main())
