"""An agent and a workflow whose refunds need an approval."""

from collections.abc import AsyncIterator
from typing import Any

from pydantic_ai import Agent, DeferredToolRequests, ModelMessage
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

from snakepit import AsyncTransaction, Session, durable, step, workflow
from snakepit.integrations.pydantic_ai import chat_turn


async def respond(messages: list[ModelMessage], _: Any) -> AsyncIterator[Any]:
    yield {0: DeltaToolCall("refund", '{"amount": 40}')} if len(messages) == 1 else "Done"


agent = Agent(FunctionModel(stream_function=respond), output_type=[str, DeferredToolRequests])


@agent.tool_plain(requires_approval=True)
def refund(amount: int) -> str:
    return f"paid {amount}"


@durable(serial=True)
async def chat(session: AsyncTransaction, request: dict[str, Any]) -> None:
    async for _ in chat_turn(agent, session, request):
        pass


@step(name="pay")
def pay(amount: int) -> int:
    return amount


@workflow
def review(session: Session, amount: int) -> None:
    if session.ask({"amount": amount}, by="staff", timeout_s=3600):
        pay(amount)
