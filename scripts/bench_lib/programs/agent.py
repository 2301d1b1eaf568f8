"""The pydantic-ai agent of `scripts/bench chat`. Its model calls a tool, and then streams the answer."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import AsyncIterator
from typing import Any

import pydantic_ai as ai
from pydantic_ai.models.function import AgentInfo, DeltaToolCall, FunctionModel

from bench_lib.programs import chats

WEATHER = "sunny"


async def _respond(messages: list[ai.ModelMessage], _info: AgentInfo) -> AsyncIterator[Any]:
    if not isinstance(messages[-1].parts[-1], ai.ToolReturnPart):
        await asyncio.sleep(chats.MODEL_S)
        yield {0: DeltaToolCall("weather", '{"city": "Oslo"}', tool_call_id=uuid.uuid4().hex)}
        return
    question = messages[-3].parts[-1]
    assert isinstance(question, ai.UserPromptPart)
    async for token in chats.model([chats.message("user", str(question.content))], "agent"):
        yield token


def create(tool: Any, *capabilities: Any) -> ai.Agent[Any, str]:
    """Return the agent. `tool` is `weather`, wrapped as the system requires."""
    model = FunctionModel(stream_function=_respond)
    return ai.Agent(model, name="bench", tools=[tool], capabilities=capabilities)


async def weather(city: str) -> str:
    """Return the weather in a city."""
    return f"{WEATHER} in {city}"


def sample_turn() -> list[Any]:
    """Return the four messages of a turn as JSON values, to fill the history of a chat."""
    question, answer = (chats.message("")["content"] for _ in range(2))
    call = ai.ToolCallPart("weather", {"city": "Oslo"})
    messages: list[ai.ModelMessage] = [
        # `chat_turn` finds the start of a turn by this id.
        ai.ModelRequest([ai.UserPromptPart(question)], metadata={"question_id": uuid.uuid4().hex}),
        ai.ModelResponse([call]),
        ai.ModelRequest([ai.ToolReturnPart("weather", WEATHER, call.tool_call_id)]),
        ai.ModelResponse([ai.TextPart(answer)]),
    ]
    return dump(messages)


def dump(messages: list[ai.ModelMessage]) -> list[Any]:
    """Return messages as JSON values."""
    return list(ai.ModelMessagesTypeAdapter.dump_python(messages, mode="json"))
