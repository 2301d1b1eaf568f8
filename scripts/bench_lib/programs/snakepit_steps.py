"""Calls of the tools in `step_tools`: ``python -m bench_lib.programs.snakepit_steps ENDPOINTS``."""

from __future__ import annotations

import asyncio
import sys

from snakepit import AsyncClient

from bench_lib.programs import driver, steps


class Tools:
    """The name of the operation is that of the tool."""

    def __init__(self, client: AsyncClient) -> None:
        self.client = client

    async def create(self, session: str, variables: int, value_bytes: int) -> None:
        """Create a session. Its first step adds two more variables."""
        await self.client.create_session(session)
        if variables > 2:
            await self.client.call("fill", session, variables=variables - 2, value_bytes=value_bytes)

    async def step(self, op: str, session: str, text: str) -> object:
        """Call the tool."""
        return await self.client.call(op, session, text=text)

    async def count(self, session: str) -> int:
        """Read the variable without a worker."""
        return int(await self.client.session(session).get("count"))


async def main() -> None:
    """Measure until standard input ends."""
    out = driver.responses()
    async with AsyncClient(sys.argv[1], spread=True) as client:
        await steps.serve(Tools(client), out)


if __name__ == "__main__":
    asyncio.run(main())
