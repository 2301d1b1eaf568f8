"""An agent of the OpenAI Agents SDK for real workers. `url` is that of a `Provider`."""

from collections.abc import AsyncIterator

import agents

from snakepit import AsyncSession, AsyncTransaction, durable, workflow
from snakepit.integrations.openai_agents import SnakepitRunner, SnakepitSession, stream_turn
from tests.frameworks.adapter_sdk import agent_of


@agents.function_tool
def pay(to: str) -> str:
    return f"paid {to}"


@durable(serial=True, retries=1, retry_delay_s=0)
async def turn(session: AsyncTransaction, url: str, text: str) -> AsyncIterator[str]:
    async for token in stream_turn(agent_of(url, "lead", [pay]), SnakepitSession(session.id), text):
        yield token


@workflow(serial=True, retries=1, retry_delay_s=0)
async def flow(session: AsyncSession, url: str, text: str) -> str:
    runner = SnakepitRunner(on_text=lambda token: session.emit("chat", token))
    return (
        await runner.run(agent_of(url, "lead", [pay]), text, session=SnakepitSession(session.id))
    ).final_output
