"""A shop's agent. The list `chat` is what the page shows, and `history` is what the model gets."""

import asyncio
import json
import os
from collections.abc import AsyncIterable

import pydantic_ai as ai
import scripted_model

from snakepit import AsyncSession, AsyncTransaction, Transaction, current_job, durable, step, tool, workflow
from snakepit.integrations.pydantic_ai import SnakepitSteps

Context = ai.RunContext[AsyncSession]
MESSAGES = ai.ModelMessagesTypeAdapter
HISTORY_TURNS = 20
HISTORY_BYTES_MAX = 1_000_000


async def show(ctx: Context, events: AsyncIterable[ai.AgentStreamEvent]) -> None:
    """Emit the events. Each answer and each other event has its own step, and so its own part."""
    chat, by = ctx.deps, ctx.agent.name
    async for event in events:
        match event:
            case ai.PartStartEvent(part=ai.TextPart(content=text)):
                chat.emit("chat", {"by": by})
                chat.emit("chat", text)
            case ai.PartDeltaEvent(delta=ai.TextPartDelta(content_delta=text)):
                chat.emit("chat", text)
            case ai.FunctionToolCallEvent(part=call):
                chat.emit("chat", {"by": by, "tool": call.tool_name})
            case ai.ModelResponseRejectedEvent():
                chat.emit("chat", {"by": by, "rejected": True})


def create_agent(name: str, instructions: str) -> ai.Agent[AsyncSession, str]:
    return ai.Agent(
        os.environ.get("MODEL") or scripted_model.model,
        name=name,
        instructions=instructions,
        deps_type=AsyncSession,
        capabilities=[SnakepitSteps(event_stream_handler=show)],
    )


assistant = create_agent("assistant", "You help the customers of a shop.")
clerk = create_agent("clerk", "You pay approved refunds.")


@assistant.output_validator
def promise_nothing(answer: str) -> str:
    if "guarantee" in answer:
        raise ai.ModelRetry("Don't give guarantees.")
    return answer


@assistant.tool(metadata={"snakepit_delegates": True})
async def refund(ctx: Context, order: str) -> str:
    """Refund an order, if the customer confirms it."""
    if not await ctx.deps.ask(f"Refund order {order}?", by="*", timeout_s=86400, default=False):
        return "It was not confirmed."
    return (await clerk.run(f"Pay back order {order}", deps=ctx.deps, usage=ctx.usage)).output


@clerk.tool
async def pay(ctx: Context, order: str) -> str:
    """Pay an order back."""
    # Call your payment provider here, with this key.
    await ctx.deps.append("payments", {"order": order, "key": current_job().idempotency_key})
    return "paid"


@tool
def send(session: Transaction, message_id: str, text: str) -> None:
    """Each message has a job, which answers it unless the running one gets to it first."""
    session.append("chat", {"id": message_id, "text": text, "data": {"by": "user"}})
    session.append("inbox", text)
    turn = session.submit("converse")
    session.submit("note_end", when_ended=[turn], name=turn.name)


@durable(retries=3)
async def note_end(session: AsyncSession, name: str) -> None:
    """Mark a stop or a failure in the transcript. A job of its own also sees a cancelled turn."""
    turn = await session.job(name).status()
    end = "stopped" if turn.stopped or turn.state == "cancelled" else turn.state
    if end != "succeeded":
        await session.append("chat", {"id": name, "text": "", "data": {"end": end}})


async def take_inbox(session: AsyncTransaction) -> list[str]:
    if texts := await session.get("inbox", []):
        session["inbox"] = []
    return texts


@workflow(serial=True, retries=3)
async def converse(session: AsyncSession) -> None:
    if not await session.get("inbox", []):
        return
    history = MESSAGES.validate_python(await recent_messages(session))
    texts = await session.transact(take_inbox)
    async with assistant.iter(texts, message_history=history, deps=session) as run:
        try:
            async for node in run:
                if ai.Agent.is_model_request_node(node) and not current_job().stopped:
                    follow_ups = await session.transact(take_inbox)
                    node.request.parts = [*node.request.parts, *map(ai.UserPromptPart, follow_ups)]
        finally:
            turn = run.new_messages()
            # A prompt that the provider has rejected would make all later turns fail too.
            # Reading `stopped` here would add a journal entry, and `job.retry()` would only replay the error.
            if any(it.kind == "response" for it in turn) or asyncio.current_task().cancelling():
                await save_turn(session, MESSAGES.dump_python(turn, mode="json"))


@step
async def recent_messages(session: AsyncSession) -> list:
    turns = await session.last("history", HISTORY_TURNS)
    while len(json.dumps(turns)) > HISTORY_BYTES_MAX:
        del turns[0]
    return [message for turn in turns for message in turn]


@step(ignore=["messages"])  # their timestamps differ in each replay
async def save_turn(session: AsyncSession, messages: list) -> None:
    await session.append("history", messages)
