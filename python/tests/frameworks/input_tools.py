"""Agents whose inputs change in a retry, or whose tools return large files."""

import asyncio

import pydantic_ai as ai
from pydantic_ai.models.function import FunctionModel

from snakepit import AsyncSession, current_job, durable, workflow
from snakepit.integrations.pydantic_ai import SnakepitSteps
from tests.frameworks.agent_stage import World

FILE_BYTES = 4_500_000

agent = ai.Agent(
    FunctionModel(lambda messages, _: ai.ModelResponse([ai.TextPart(messages[-1].instructions)])),
    name="writer",
    instructions=lambda ctx: f"For {ctx.deps}",
    capabilities=[SnakepitSteps()],
)


@durable(retries=1, retry_delay_s=0)
async def answer_all(session: AsyncSession) -> None:
    pending = await session.get("pending")
    while pending:
        customer, *pending = pending
        await session.put(f"reply-{customer}", (await agent.run("Write a reply.", deps=customer)).output)
        await session.put("pending", pending)
        if current_job().attempt == 1:
            raise ConnectionError


@workflow
async def read_large_file() -> int:
    def read() -> ai.BinaryContent:
        return ai.BinaryContent(b"\xff" * FILE_BYTES, media_type="application/pdf")

    result = await World().agent("lead", [("read", {})], "Done", tools=[read]).run("Go")
    await asyncio.sleep(0.1)
    return len(result.all_messages()[2].parts[0].content.data)
