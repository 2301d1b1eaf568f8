"""A support agent that looks up orders, and refunds them once a member of staff has approved."""

import os

import scripted_model
import shop
from pydantic_ai import Agent, DeferredToolRequests, RunContext

from snakepit import AsyncTransaction, durable
from snakepit.integrations.pydantic_ai import chat_turn

agent = Agent(
    os.environ.get("MODEL") or scripted_model.model,
    instructions="You help the customers of a shop. Look an order up before you refund it.",
    output_type=[str, DeferredToolRequests],
)


@agent.tool_plain
async def find_order(order: str) -> dict:
    return await shop.find_order(order)


@agent.tool(requires_approval=True)
async def refund(ctx: RunContext, order: str, amount: int) -> str:
    return await shop.pay_back(order, amount, key=ctx.tool_call_id)


@durable(serial=True, retries=3, idle_timeout_s=120)
async def chat(session: AsyncTransaction, request: dict):
    may_approve = session.caller.startswith("staff-")
    async for chunk in chat_turn(agent, session, request, may_approve=may_approve):
        yield chunk
