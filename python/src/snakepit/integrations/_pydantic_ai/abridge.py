"""Keeps what may have failed one turn from failing all later ones.

A failed turn can end with input that no model has accepted, such as a result that exceeds the context window,
or a file of an unsupported type. It stays in the history, but the model gets a short version. The kind of
error doesn't tell whether the input was at fault: providers and their clients reject it in many ways.
"""

from __future__ import annotations

import pydantic_ai as ai

from snakepit.integrations._job_turn import abridge
from snakepit.integrations._pydantic_ai.messages import FAILED, Message, load


def load_for_model(stored: list[Message]) -> list[ai.ModelMessage]:
    """Load a history, and abridge what follows the last response before each failure."""
    messages = load(stored)
    is_unanswered = False
    for message in reversed(messages):
        if message.kind == "response":
            is_unanswered = False
        elif is_unanswered or FAILED in (message.metadata or {}):
            is_unanswered = True
            for part in message.parts:
                _abridge(part)
    return messages


def _abridge(part: ai.ModelRequestPart) -> None:
    if isinstance(part, ai.UserPromptPart):
        items = [part.content] if isinstance(part.content, str) else part.content
        shown = (it for it in items if not isinstance(it, ai.CachePoint))
        content = [it.content if isinstance(it, ai.TextContent) else it for it in shown]
    elif type(part) is ai.ToolReturnPart:  # pydantic-ai reads the content of its subclasses
        content = [part.model_response_str(), *part.files]
    else:
        return
    part.content = abridge(content) or part.content
