"""A pydantic-ai chat that refunds and handles photos."""

import hashlib
import random
import uuid
from collections.abc import AsyncIterator
from typing import Any

import pydantic_ai as ai
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

from snakepit import AsyncTransaction, current_job, durable, set_result
from snakepit.integrations.pydantic_ai import chat_turn


def refund(amount: int) -> str:
    return f"paid {amount} as {uuid.uuid4()}"


def draw(size: int) -> ai.BinaryContent:
    assert current_job().attempt == 1
    return ai.BinaryContent(random.Random(0).randbytes(size), media_type="image/png")


def photos_in(messages: list[ai.ModelMessage]) -> list[str]:
    contents = [getattr(part, "content", None) for message in messages for part in message.parts]
    items = [item for it in contents for item in (it if isinstance(it, list) else [it])]
    return [hashlib.sha256(it.data).hexdigest() for it in items if isinstance(it, ai.BinaryContent)]


@durable(serial=True, retries=1, retry_delay_s=0)
async def chat(session: AsyncTransaction, request: dict[str, Any]) -> AsyncIterator[dict[str, Any]]:
    async def respond(messages: list[ai.ModelMessage], _: Any) -> AsyncIterator[Any]:
        last = messages[-1].parts[-1]
        if session.caller == "staff-unlucky":
            raise ai.ModelHTTPError(400, "model")
        if isinstance(last, ai.ToolReturnPart) and current_job().attempt == 1:
            raise ai.ModelHTTPError(500, "model")
        if isinstance(last, ai.UserPromptPart) and isinstance(last.content, str) and "{" in last.content:
            name, arguments = last.content.split(" ", 1)
            yield {0: DeltaToolCall(name, arguments, tool_call_id="c")}
        else:
            yield f"I see {photos_in(messages)}"

    tools: list[Any] = [draw, ai.Tool(refund, requires_approval=True)]
    model = FunctionModel(stream_function=respond)
    async for chunk in chat_turn(
        ai.Agent(model, tools=tools, output_type=[str, ai.DeferredToolRequests]),
        session,
        request,
        may_approve=session.caller.startswith("staff-"),
        on_complete=lambda result: set_result({"requests": result.usage.requests}),
    ):
        yield chunk
