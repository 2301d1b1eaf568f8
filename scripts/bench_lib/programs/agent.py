"""The pydantic-ai agent of `scripts/bench chat`. Its model makes two tool calls, and then answers."""

from __future__ import annotations

import asyncio
import json
import uuid
from collections.abc import AsyncIterable, AsyncIterator
from typing import Any

import pydantic_ai as ai
from pydantic_ai.models.function import AgentInfo, DeltaToolCall, FunctionModel

from bench_lib.programs import chats

WEATHER = "sunny"
CITIES = ("Oslo", "Rome")


async def _respond(messages: list[ai.ModelMessage], _info: AgentInfo) -> AsyncIterator[Any]:
    if not isinstance(messages[-1].parts[-1], ai.ToolReturnPart):
        await asyncio.sleep(chats.MODEL_S)
        for index, city in enumerate(CITIES):
            yield {index: DeltaToolCall("weather", json.dumps({"city": city}), tool_call_id=uuid.uuid4().hex)}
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


async def tokens(events: AsyncIterable[ai.AgentStreamEvent]) -> AsyncIterator[str]:
    """Yield the text of a model's response."""
    async for event in events:
        if isinstance(event, ai.PartStartEvent) and isinstance(event.part, ai.TextPart):
            yield event.part.content
        elif isinstance(event, ai.PartDeltaEvent) and isinstance(event.delta, ai.TextPartDelta):
            yield event.delta.content_delta


def sample_turn() -> list[Any]:
    """Return the four messages of a turn as JSON values, to fill the history of a chat."""
    question, answer = (chats.message("")["content"] for _ in range(2))
    calls = [ai.ToolCallPart("weather", {"city": city}) for city in CITIES]
    messages: list[ai.ModelMessage] = [
        # `chat_turn` finds the start of a turn by this id.
        ai.ModelRequest([ai.UserPromptPart(question)], metadata={"question_id": uuid.uuid4().hex}),
        ai.ModelResponse(calls),
        ai.ModelRequest([ai.ToolReturnPart("weather", WEATHER, call.tool_call_id) for call in calls]),
        ai.ModelResponse([ai.TextPart(answer)]),
    ]
    return dump(messages)


def dump(messages: list[ai.ModelMessage]) -> list[Any]:
    """Return messages as JSON values."""
    return list(ai.ModelMessagesTypeAdapter.dump_python(messages, mode="json"))


def load(messages: list[Any]) -> list[ai.ModelMessage]:
    """Undo `dump`."""
    return ai.ModelMessagesTypeAdapter.validate_python(messages)
