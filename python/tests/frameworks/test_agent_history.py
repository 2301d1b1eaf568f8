"""Random chats: every started tool call appears once, with its true outcome, unless its turn was replaced."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import random
from collections import Counter
from collections.abc import AsyncIterator
from typing import Any

import pydantic_ai as ai
import pytest
from pydantic_ai.capabilities import ProcessHistory
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

from snakepit import AsyncJob, AsyncSession, AsyncTransaction, current_job, durable, errors, testing
from snakepit.integrations._pydantic_ai.chat import read_history
from snakepit.integrations._pydantic_ai.messages import question_id
from snakepit.integrations.pydantic_ai import chat_turn, ui_messages
from tests.frameworks.test_pydantic_ai import question
from tests.jobs.nodes import ROUNDS

SEED = int(os.environ.get("SNAKEPIT_SEED", "1"))


class World:
    """A model, tools and a user that act at random, and what has really happened."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.ids = map(str, itertools.count())
        self.trims = seed % 2 == 0
        self.release = "first"
        self.stop = ai.CancellationToken()
        self.failed: list[tuple[AsyncJob[Any], dict[str, Any]]] = []
        self.started: set[str] = set()
        self.finished: Counter[str] = Counter()
        self.denied: set[str] = set()
        self.replaced: set[str] = set()

    async def respond(self, *_: Any) -> AsyncIterator[Any]:
        yield "Well. "
        await self.maybe_fail(ai.ModelHTTPError(self.random.choice([400, 429]), "model"))
        for index in range(self.random.choice([0, 1, 1, 2, 3])):
            name = self.random.choice(["look", "look", "pay"])
            yield {index: DeltaToolCall(name, "{}", tool_call_id=next(self.ids))}

    async def act(self, ctx: ai.RunContext[None]) -> str:
        assert ctx.tool_call_id
        self.started.add(ctx.tool_call_id)
        await self.maybe_fail(ConnectionError())
        self.finished[ctx.tool_call_id] += 1
        return f"result {ctx.tool_call_id}"

    async def maybe_fail(self, error: Exception) -> None:
        if self.random.random() < 0.2:
            raise error
        if self.random.random() < 0.05:
            self.stop.cancel()
            await asyncio.sleep(0.05)

    async def run_turn(self, session: AsyncTransaction, request: dict[str, Any]) -> None:
        agent = ai.Agent(
            FunctionModel(stream_function=self.respond),
            name=self.release,
            system_prompt="Be brief.",
            output_type=[str, ai.DeferredToolRequests],
            tools=[ai.Tool(self.act, name="look"), ai.Tool(self.act, name="pay", requires_approval=True)],
            capabilities=[ProcessHistory(lambda messages: messages[-3:])] if self.trims else [],
        )
        self.stop = ai.CancellationToken()
        async for _ in chat_turn(agent, session, request, cancellation_token=self.stop):
            # This also stops replays.
            if self.random.random() < 0.01 * current_job().attempt:
                self.stop.cancel()

    async def take_turn(self, session: AsyncSession) -> None:
        before = await read_history(session, 1000)
        if self.failed and self.random.random() < 0.5:
            # A renamed agent doesn't find the stored responses.
            self.release = next(self.ids) if self.random.random() < 0.2 else self.release
            job, request = self.failed.pop(self.random.choice([-1, -1, 0]))
            await job.retry(force=True)
        else:
            request = self.next_request(await ui_messages(session))
            job = await session.submit("chat", request=request)
        print(job.name, request)
        with contextlib.suppress(errors.ToolError):
            await job.result()
        if (error := (await job.status()).error) is not None:
            assert getattr(error, "type", "") in ("ModelHTTPError", "ConnectionError", "Invalid"), error
            self.failed.append((job, request))
        elif request.get("messageId", "") in (ids := list(map(question_id, before))):
            removed = before[ids.index(request["messageId"]) :]
            self.replaced.update(part.get("tool_call_id", "") for it in removed for part in it["parts"])

    def next_request(self, shown: list[dict[str, Any]]) -> dict[str, Any]:
        pending = [
            it for message in shown for it in message["parts"] if it.get("state") == "approval-requested"
        ]
        if pending and self.random.random() < 0.7:
            for part in pending:
                part["state"] = "approval-responded"
                part["approval"]["approved"] = self.random.random() < 0.7
                if not part["approval"]["approved"]:
                    self.denied.add(part["toolCallId"])
            return {"messages": shown[-1:]}
        if shown and self.random.random() < 0.25:
            name = self.random.choice(shown[::2])["id"]
            return question(name, messageId=name)
        self.denied.update(part["toolCallId"] for part in pending)
        return question(f"q{next(self.ids)}")

    def check(self, history: list[Any]) -> None:
        waiting: set[str] = set()
        results: dict[str, Any] = {}
        for message in history:
            assert not waiting or (message["kind"] == "request" and question_id(message) is None)
            for part in message["parts"]:
                if part["part_kind"] == "tool-call":
                    assert part["tool_call_id"] not in waiting | results.keys()
                    waiting.add(part["tool_call_id"])
                elif part["part_kind"] == "tool-return":
                    waiting.remove(part["tool_call_id"])
                    results[part["tool_call_id"]] = part
        assert (self.started | self.denied) - self.replaced <= results.keys()
        assert not self.started & self.denied
        for call, result in results.items():
            assert self.finished[call] <= 1
            if call in self.replaced:
                # A retry has brought its turn back, and may not have replayed it yet.
                continue
            if self.finished[call]:
                assert (result["outcome"], result["content"]) == ("success", f"result {call}")
            elif call in self.started | self.denied:
                assert result["outcome"] == ("denied" if call in self.denied else "interrupted")
                assert "before this call ran" not in result["content"]


@pytest.mark.parametrize("seed", range(SEED, SEED + 10 * ROUNDS))
def test_random_chats(seed: int) -> None:
    print(f"SNAKEPIT_SEED={seed}")
    world = World(seed)

    @durable(serial=True, retries=0, retry_delay_s=0)
    async def chat(session: AsyncTransaction, request: dict[str, Any]) -> None:
        await world.run_turn(session, request)

    async def main() -> None:
        async with testing.connect_async([chat]) as client:
            session = await client.create_session("s")
            for _ in range(12):
                await world.take_turn(session)
                world.check(await read_history(session, 1000))

    asyncio.run(main())
