"""The driver for Snakepit: ``python -m bench_lib.programs.snakepit_workloads steps|chats|jobs ENDPOINTS``."""

from __future__ import annotations

import asyncio
import sys
import time
import uuid
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any

from snakepit import AsyncClient, AsyncJob, AsyncWatch

from bench_lib.programs import chats, driver, jobs, steps

# Waiting jobs are spread over this number of sessions, and submitted in transactions of this size.
SESSIONS, BATCH = 4, 1000
DAY_S = 86_400
# A watch would wait forever for a turn that has failed.
TURN_TIMEOUT_S = 120


class Steps:
    """Calls the tool in `step_tools` that has the name of the operation."""

    def __init__(self, client: AsyncClient) -> None:
        self.client = client

    async def create(self, session: str) -> None:
        """Create a session."""
        await self.client.create_session(session)

    async def step(self, op: str, session: str, text: str) -> object:
        """Call the tool."""
        return await self.client.call(op, session, text=text)

    async def count(self, session: str) -> int:
        """Read the variable without a worker."""
        return int(await self.client.session(session).get("count"))


class Jobs:
    """Jobs without a session."""

    def __init__(self, client: AsyncClient) -> None:
        self.client = client

    async def submit(self, number: int) -> AsyncJob:
        """Submit a job."""
        return await self.client.submit("quick", number=number)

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

    async def create(self, session: str) -> None:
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
        """Call the tool. For a durable one, this submits a job and waits for its result."""
        if self.op in chats.STEP_OPS:
            where = None if session == chats.NO_SESSION else session
            return (await self.client.call(f"{self.op}_steps", where, text=text)).value
        return await self.client.call(self.op, session, text=text)

    def tokens(self, session: str, text: str) -> AsyncIterator[str]:
        """Submit a turn, and follow it."""
        return self.client.stream("answer", session, text=text, op=self.op)


class DraftChats(Chats):
    """Runs each turn as a workflow. Like a page, each chat keeps one watch open."""

    variable = "chat"

    def __init__(self, client: AsyncClient, op: str) -> None:
        super().__init__(client, op)
        self.watches: dict[str, AsyncWatch] = {}

    async def open(self, session: str) -> None:
        """Watch the chat."""
        if session not in self.watches:
            watch = self.client.session(session).watch(self.variable, initial=False, drafts=True)
            self.watches[session] = await watch.__aenter__()

    async def close(self) -> None:
        """Close the watches, which would slow the next measurement down."""
        for watch in self.watches.values():
            await watch.aclose()

    async def tokens(self, session: str, text: str) -> AsyncIterator[str]:
        """Submit a turn, and follow its draft until the list has the answer."""
        await self.client.session(session).submit("workflow_answer", text=text, op=self.op)
        async for token in self._follow(session):
            yield token

    async def _follow(self, session: str) -> AsyncIterator[str]:
        shown = 0
        async with asyncio.timeout(TURN_TIMEOUT_S):
            async for update in self.watches[session]:
                if update.kind == "draft":
                    shown += len(update.value["text"])
                    yield update.value["text"]
                elif update.appended and shown:
                    yield update.appended[-1]["text"][shown:]
                    return
                else:
                    raise ValueError(f"the turn has no draft, but an update of the kind {update.kind}")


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


class AgentDraftChats(DraftChats, AgentChats):
    """Runs each turn of the agent as a workflow."""

    variable = "answers"

    async def tokens(self, session: str, text: str) -> AsyncIterator[str]:
        """Submit a turn, follow its draft, and wait until its messages are stored."""
        job = await self.client.session(session).submit("workflow_chat", text=text)
        async for token in self._follow(session):
            yield token
        await job.result()


async def main(workload: str, endpoints: str) -> None:
    """Measure until standard input ends."""
    out = driver.responses()
    async with AsyncClient(endpoints, spread=workload != "chats") as client:
        if workload == "jobs":
            queue = Jobs(client)
            await driver.serve_async(queue.measure, out, add_waiting=queue.add_waiting)
        elif workload == "chats":
            agents = {"agent": AgentChats, "agent-drafts": AgentDraftChats}
            kinds = agents | dict.fromkeys(chats.DRAFT_OPS, DraftChats)
            await chats.Runner(lambda op: kinds.get(op, Chats)(client, op)).serve(out)
        else:
            await steps.Runner(lambda _: Steps(client)).serve(out)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
