"""Applies the rule of `_unanswered` to the requests of a chat turn."""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Sequence
from typing import Any, NoReturn

import pydantic_ai as ai
from pydantic_ai.capabilities import AbstractCapability, CapabilityOrdering

from snakepit.integrations._pydantic_ai.messages import QUESTION_ID
from snakepit.integrations._unanswered import ABRIDGED, Abridger, Role, unanswered


class Abridging(AbstractCapability[Any]):
    """Repeats a refused request with less of the unanswered input in `history`."""

    def __init__(self, history: list[ai.ModelMessage], *, is_question: bool) -> None:
        roles = [_role(message, index) for message in history for index in range(len(message.parts))]
        parts = _parts(history)
        found = unanswered([*roles, "question" if is_question else None])
        self._abridger = _Parts({_key(parts[index]) for index in found})
        self._parts: list[Any] = []

    @property
    def is_needed(self) -> bool:
        """Whether the history has any such input."""
        return bool(self._abridger.keys)

    def abridge(self, history: list[ai.ModelMessage]) -> list[ai.ModelMessage]:
        """Skip the whole version."""
        self._abridger.level = ABRIDGED
        return self._apply(history)

    def get_ordering(self) -> CapabilityOrdering:
        """Get each model's error before a fallback does."""
        return CapabilityOrdering(position="innermost")

    async def prepare_model_request(self, ctx: ai.RunContext[Any], request_context: Any) -> Any:  # noqa: ARG002
        """Change only what this attempt sends."""
        self._parts = _parts(request_context.messages)
        request_context.messages = self._apply(request_context.messages)
        return request_context

    async def on_model_request_error(self, *_: Any, error: Exception, **__: Any) -> NoReturn:
        """Try the next version."""
        raise ai.RetryModelRequest if self._abridger.shorten_after(error, self._parts) else error

    def _apply(self, history: list[Any]) -> list[ai.ModelMessage]:
        parts = iter(self._abridger.apply(_parts(history)))
        groups = ((it, list(itertools.islice(parts, len(it.parts)))) for it in history)
        return [it if own == it.parts else dataclasses.replace(it, parts=own) for it, own in groups]


class _Parts(Abridger[Any]):
    """pydantic-ai merges adjacent requests, and processors copy them. So a key identifies a part."""

    def __init__(self, keys: set[object]) -> None:
        self.keys = keys

    def find(self, items: Sequence[Any]) -> dict[int, Any]:
        return {index: _content(it) for index, it in enumerate(items) if _key(it) in self.keys}

    def replace(self, item: Any, text: str) -> Any:
        return dataclasses.replace(item, content=text)


def _parts(history: list[ai.ModelMessage]) -> list[Any]:
    return [part for message in history for part in message.parts]


def _role(message: ai.ModelMessage, index: int) -> Role:
    if message.kind == "response":
        return "answer"
    # pydantic-ai reads the content of the subclasses of `ToolReturnPart`.
    if type(message.parts[index]) not in (ai.UserPromptPart, ai.ToolReturnPart):
        return None
    is_first = not any(isinstance(it, ai.UserPromptPart) for it in message.parts[:index])
    return "question" if is_first and QUESTION_ID in (message.metadata or {}) else "input"


def _key(part: Any) -> object:
    return type(part), getattr(part, "timestamp", None), getattr(part, "tool_call_id", None)


def _content(part: ai.UserPromptPart | ai.ToolReturnPart) -> list[Any]:
    if isinstance(part, ai.ToolReturnPart):
        return [part.model_response_str(), *part.files]
    items = [part.content] if isinstance(part.content, str) else part.content
    shown = (it for it in items if not isinstance(it, ai.CachePoint))
    return [it.content if isinstance(it, ai.TextContent) else it for it in shown]
