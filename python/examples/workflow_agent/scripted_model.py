"""Plays the parts of both agents, so that the example runs without an API key."""

import asyncio
import json
import re
from collections.abc import AsyncIterator

from pydantic_ai import ModelMessage, ModelRequestPart, ToolReturnPart, UserPromptPart
from pydantic_ai.models.function import AgentInfo, DeltaToolCall, DeltaToolCalls, FunctionModel

ORDER = re.compile(r"\b[A-Z]\d+\b")
STORY = " ".join(f"On day {day}, the parcel travelled a little further." for day in range(1, 21))


def unanswered(messages: list[ModelMessage]) -> list[ModelRequestPart]:
    """What the model has received since its last accepted answer."""
    parts = []
    for request in reversed([message for message in messages if message.kind == "request"]):
        parts[:0] = request.parts
        if not any(is_result(part) or is_warning(part) for part in request.parts):
            break
    return parts


def is_result(part: ModelRequestPart) -> bool:
    return isinstance(part, ToolReturnPart) and part.outcome == "success"


def is_warning(part: ModelRequestPart) -> bool:
    return "Don't give guarantees" in str(part.content)


def prompts(part: ModelRequestPart) -> list[str]:
    if not isinstance(part, UserPromptPart) or is_warning(part):
        return []
    return [part.content] if isinstance(part.content, str) else list(part.content)


def reply(prompt: str, is_warned: bool) -> str:
    if "when" in prompt.lower() and is_warned:
        return "Parcels usually arrive within three days."
    if "when" in prompt.lower():
        return "I guarantee that it arrives tomorrow."
    if "story" in prompt.lower():
        return STORY
    return 'I follow a script. Try "Refund A17", "When will it arrive?" or "Tell me a story".'


def decide(messages: list[ModelMessage], tool: str) -> tuple[str, list[str]]:
    """The answer, and the orders for which it calls the agent's only tool. Other messages wait for those."""
    if orders := ORDER.findall(" ".join(text for part in messages[-1].parts for text in prompts(part))):
        answer = "I am paying it back." if tool == "pay" else "Let me arrange that refund."
        return answer, sorted(set(orders))
    if tool == "pay":
        return "The money is on its way.", []
    parts = unanswered(messages)
    is_warned = any(map(is_warning, parts))
    answers = [f"About your refund: {part.content}" for part in parts if is_result(part)]
    answers += [reply(text, is_warned) for part in parts for text in prompts(part) if not ORDER.search(text)]
    return " ".join(answers), []


async def stream(messages: list[ModelMessage], agent: AgentInfo) -> AsyncIterator[str | DeltaToolCalls]:
    tool = agent.function_tools[0].name
    text, orders = decide(messages, tool)
    for word in re.findall(r"\S+ ?", text):
        await asyncio.sleep(0.05)
        yield word
    for index, order in enumerate(orders):
        yield {index: DeltaToolCall(tool, json.dumps({"order": order}))}


model = FunctionModel(stream_function=stream)
