"""Plays the parts of both agents, so that the example runs without an API key."""

import asyncio
import json
import re
from collections.abc import AsyncIterator

from pydantic_ai import ModelMessage, ToolReturnPart
from pydantic_ai.models.function import AgentInfo, DeltaToolCall, DeltaToolCalls, FunctionModel

STORY = " ".join(f"On day {day}, the parcel travelled a little further." for day in range(1, 21))


def decide(messages: list[ModelMessage], tool: str) -> tuple[str, str]:
    """The answer, and the order for which it calls the agent's only tool."""
    last = messages[-1].parts[-1]
    if isinstance(last, ToolReturnPart):
        return ("The money is on its way." if tool == "pay" else f"About your refund: {last.content}"), ""
    text = last.content if isinstance(last.content, str) else str(last.content[-1])
    if "Don't give guarantees" in text:
        return "Parcels usually arrive within three days.", ""
    if order := re.search(r"\b[A-Z]\d+\b", text):
        return ("I am paying it back." if tool == "pay" else "Let me arrange that refund."), order[0]
    if "when" in text.lower():
        return "I guarantee that it arrives tomorrow.", ""
    if "story" in text.lower():
        return STORY, ""
    return 'I follow a script. Try "Refund A17", "When will it arrive?" or "Tell me a story".', ""


async def stream(messages: list[ModelMessage], agent: AgentInfo) -> AsyncIterator[str | DeltaToolCalls]:
    tool = agent.function_tools[0].name
    text, order = decide(messages, tool)
    for word in re.findall(r"\S+ ?", text):
        await asyncio.sleep(0.05)
        yield word
    if order:
        yield {0: DeltaToolCall(tool, json.dumps({"order": order}))}


model = FunctionModel(stream_function=stream)
