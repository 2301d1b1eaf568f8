"""The adapter of the row `agent` of `scripts/bench chat`, written as in docs/guides/agents.md."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

from snakepit import AsyncTransaction, Transaction, durable, tool
from snakepit.integrations.pydantic_ai import chat_turn

from bench_lib.programs import agent
from bench_lib.programs.chats import HISTORIES

AGENT = agent.create(agent.weather)


@durable(serial=True, retries=3, timeout_s=120)
async def chat(session: AsyncTransaction, request: dict[str, Any]) -> AsyncIterator[dict[str, Any]]:
    """Run a turn."""
    async for chunk in chat_turn(AGENT, session, request, last=HISTORIES["agent"]):
        yield chunk


@tool
def append(session: Transaction) -> None:
    """Add a turn without the model."""
    session.extend("chat", agent.sample_turn())
