"""Agent workflows that 0.7.0 and later can run.

Each job logs its events in `$FOLDER/JOB_ID`. A file in that folder makes the event of its name fail.
"""

import os
from pathlib import Path

import pydantic_ai as ai
from pydantic_ai.capabilities import ModelFallback
from pydantic_ai.models.function import FunctionModel

from snakepit import RetryLater, current_job, workflow
from snakepit.integrations.pydantic_ai import SnakepitSteps

DAY = 86400


def happen(event, error):
    folder = Path(os.environ["FOLDER"])
    with (folder / current_job().id).open("a") as ledger:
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
async def run(name: str) -> None:
    await globals()[name].run("Go")
