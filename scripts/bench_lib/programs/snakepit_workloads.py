"""The driver for Snakepit: ``python -m bench_lib.programs.snakepit_workloads steps|chats|jobs ENDPOINTS``."""

from __future__ import annotations

import asyncio
import sys
import time
import uuid
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from snakepit import AsyncClient

from bench_lib.programs import chats, driver, jobs, steps

if TYPE_CHECKING:
    # The package of `--before` may predate jobs.
    from snakepit import AsyncJob

# Waiting jobs are spread over this number of sessions, and submitted in transactions of this size.
SESSIONS, BATCH = 4, 1000
DAY_S = 86_400


class Steps:
    """Calls the tool in `step_tools` that has the name of the operation."""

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


class Chats(chats.Chats):
    """Calls the tools in `chat_tools`."""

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
        return await variables.extend("chat", []) // self.turn_messages

    async def call(self, session: str, text: str) -> object:
        """Call the tool, or write three times."""
        if self.op != "sets":
            return await self.client.call(self.op.removesuffix("_long"), session, text=text)
        return [await self.client.session(session).put("last", text) for _ in range(3)]

    def tokens(self, session: str, text: str) -> AsyncIterator[str]:
        """Submit a turn, and follow it."""
        return self.client.stream("answer", session, text=text, op=self.op)


class AgentChats(Chats):
    """Calls the tools in `agent_tools`."""

    async def append(self, session: str) -> None:
        """Let a worker add a turn, because only the workers have pydantic-ai."""
        await self.client.call("append", session)

    async def tokens(self, session: str, text: str) -> AsyncIterator[str]:
        """Submit a turn as `useChat` would, and pick the text from its chunks."""
        question = {"id": uuid.uuid4().hex, "role": "user", "parts": [{"type": "text", "text": text}]}
        async for chunk in self.client.stream("chat", session, request={"messages": [question]}):
            if chunk["type"] == "text-delta":
                yield chunk["delta"]


class ChatRunner(chats.Runner):
    """Also measures jobs without a session, and the first streams of a client."""

    def __init__(self, client: AsyncClient, endpoints: str) -> None:
        super().__init__(lambda op: (AgentChats if op == "agent" else Chats)(client, op))
        self.jobs = Jobs(client, "ordinary")
        self.endpoints = endpoints

    async def measure(self, clients: int, window: driver.Window) -> dict[str, Any]:
        """Measure an operation."""
        if window.op == "jobs":
            return await jobs.run(self.jobs, clients, window)
        if window.op in ("new_client", "warm_client"):
            return await self._measure_burst(window)
        return await super().measure(clients, window)

    async def _measure_burst(self, window: driver.Window) -> dict[str, Any]:
        """Run one turn in all chats at once, with a client that has streamed once or never."""
        sessions = self.load.sessions

        async def turn(session: str) -> None:
            started = time.perf_counter()
            await Chats(client, window.op).step(window.op, session, chats.message("user")["content"])
            window.latencies_s.append(time.perf_counter() - started)
            self.load.acknowledged[session] += 1

        async with AsyncClient(self.endpoints) as client:
            if window.op == "warm_client":
                await turn(sessions[0])
                window.latencies_s.clear()
            await asyncio.gather(*map(turn, sessions))
        return window.row(len(sessions)) | {"calls": len(sessions)}


async def main(workload: str, endpoints: str) -> None:
    """Measure until standard input ends."""
    out = driver.responses()
    async with AsyncClient(endpoints, spread=workload != "chats") as client:
        if workload == "jobs":
            queue = Jobs(client)
            await driver.serve_async(queue.measure, out, add_waiting=queue.add_waiting)
        elif workload == "chats":
            await ChatRunner(client, endpoints).serve(out)
        else:
            await steps.Runner(lambda _: Steps(client)).serve(out)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
