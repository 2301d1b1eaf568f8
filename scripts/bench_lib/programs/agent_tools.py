"""The adapter of the row `agent` of `scripts/bench chat`, written as in docs/guides/agents.md."""

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator
from typing import Any

import pydantic_ai as ai
from snakepit import AsyncSession, AsyncTransaction, Transaction, durable, step, tool, workflow
from snakepit.integrations.pydantic_ai import SnakepitSteps, chat_turn

from bench_lib.programs import agent
from bench_lib.programs.chats import HISTORIES

AGENT = agent.create(agent.weather)


@durable(serial=True, retries=3, timeout_s=120)
async def chat(session: AsyncTransaction, request: dict[str, Any]) -> AsyncIterator[dict[str, Any]]:
    """Run a turn."""
    async for chunk in chat_turn(AGENT, session, request, last=HISTORIES["agent"]):
        yield chunk


async def emit_text(context: ai.RunContext[AsyncSession], events: AsyncIterable[ai.AgentStreamEvent]) -> None:
    """Stream the text of a model's response."""
    async for token in agent.tokens(events):
        context.deps.emit("answers", token)


WORKFLOW_AGENT = agent.create(agent.weather, SnakepitSteps(event_stream_handler=emit_text))


@workflow(serial=True, retries=3, timeout_s=120)
async def workflow_chat(session: AsyncSession, text: str) -> None:
    """Run the same turn as a workflow."""
    history = agent.load(await session.last("chat", HISTORIES["agent"]))
    result = await WORKFLOW_AGENT.run(text, message_history=history, deps=session)
    await save_turn(session, agent.dump(result.new_messages()))


@step(ignore=["messages"])
async def save_turn(session: AsyncSession, messages: list[Any]) -> None:
    """Add the messages of a turn. Their timestamps differ in each replay."""
    await session.extend("chat", messages)


@tool
def append(session: Transaction) -> None:
    """Add a turn without the model."""
    session.extend("chat", agent.sample_turn())
