"""Agent workflows that 0.7.0 and later can run. A file in `$FOLDER` makes the event of its name fail."""

import asyncio
import os
from pathlib import Path

import pydantic_ai as ai
from pydantic_ai.capabilities import ModelFallback
from pydantic_ai.models.function import FunctionModel

import snakepit
from snakepit import AsyncSession, RetryLater, current_job, tool, workflow
from snakepit.integrations.pydantic_ai import SnakepitSteps

DAY = 86400


@tool
def package() -> str:
    return snakepit.__file__


def happen(event, error):
    folder = Path(os.environ["FOLDER"])
    with (folder / "ledger").open("a") as ledger:
        print(event, current_job().idempotency_key, file=ledger)
    if (folder / event).exists():
        raise error


def model(name, call=None):
    async def respond(messages, _):
        happen(
            f"{name}-{len(messages) // 2}", ai.ModelHTTPError(429, name, headers={"Retry-After": str(DAY)})
        )
        return ai.ModelResponse(
            [ai.ToolCallPart(call) if call and len(messages) == 1 else ai.TextPart("Done")]
        )

    return FunctionModel(respond, model_name=name)


lead = ai.Agent(model("lead", "delegate"), name="lead", capabilities=[SnakepitSteps()])
clerk = ai.Agent(model("clerk", "pay"), name="clerk", capabilities=[SnakepitSteps()])
backed = ai.Agent(
    model("first"), name="backed", capabilities=[SnakepitSteps(), ModelFallback(model("spare"))]
)


@lead.tool_plain(metadata={"snakepit_delegates": True})
async def delegate() -> str:
    return (await clerk.run("Help")).output


@clerk.tool_plain
async def pay() -> None:
    happen("pay", RetryLater(DAY))


@workflow
async def run(session: AsyncSession, name: str) -> None:
    try:
        await globals()[name].run("Go")
    except asyncio.CancelledError:
        await session.wait_for("clean", by="*", timeout_s=DAY)
        raise
    await session.wait_for("end", by="*", timeout_s=DAY)
