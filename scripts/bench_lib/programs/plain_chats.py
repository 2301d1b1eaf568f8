"""The agent without durability, in the web service of `postgres_chats`. Its histories are only in memory.

This is the baseline of the row `agent`: a system adds whatever it needs beyond this service's CPU time.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict, deque
from collections.abc import AsyncIterable, AsyncIterator

import pydantic_ai as ai

from bench_lib.programs import agent
from bench_lib.programs.chats import HISTORIES
from bench_lib.programs.postgres_chats import ChatService

AGENT = agent.create(agent.weather)


class PlainService(ChatService):
    """Uses no database."""

    def __init__(self) -> None:
        super().__init__()
        self.turns: Counter[str] = Counter()
        self.histories: defaultdict[str, deque[ai.ModelMessage]] = defaultdict(
            lambda: deque(maxlen=HISTORIES["agent"])
        )

    async def _tokens(self, op: str, session: str, text: str) -> AsyncIterator[str]:  # noqa: ARG002
        tokens: asyncio.Queue[str | None] = asyncio.Queue()

        async def forward(_context: object, events: AsyncIterable[ai.AgentStreamEvent]) -> None:
            async for token in agent.tokens(events):
                tokens.put_nowait(token)

        history = list(self.histories[session])
        run = asyncio.create_task(AGENT.run(text, message_history=history, event_stream_handler=forward))
        run.add_done_callback(lambda _: tokens.put_nowait(None))
        while (token := await tokens.get()) is not None:
            yield token
        self._add(session, run.result().new_messages())

    async def _handle(self, handler: str, session: str, text: str) -> object:  # noqa: ARG002
        if handler == "append":
            self._add(session, agent.load(agent.sample_turn()))
        return self.turns[session]

    def _add(self, session: str, messages: list[ai.ModelMessage]) -> None:
        self.histories[session].extend(messages)
        self.turns[session] += 1


app = PlainService()
