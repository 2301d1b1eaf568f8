"""The variable `chat`: a list of pydantic-ai's messages, in which each turn starts with a marked question."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, Literal

from pydantic_ai import (
    ModelMessage,
    ModelMessagesTypeAdapter,
    ModelRequest,
    ModelResponse,
    ToolCallPart,
    ToolReturnPart,
)

from snakepit._client._aio_session import AsyncSession
from snakepit._client._transaction import AsyncTransaction

VARIABLE: Final = "chat"
# The key in a question's metadata that has its id in the page.
QUESTION_ID: Final = "question_id"
# The key in a response's metadata that has the ids of its calls that needed approval.
_APPROVALS: Final = "approvals"
SUPERSEDED: Final = "The user sent a new message instead of approving."

Stored = list[dict[str, Any]]


def question_id(message: dict[str, Any]) -> str | None:
    """The id of a stored message if it starts a turn."""
    found: str | None = (message.get("metadata") or {}).get(QUESTION_ID)
    return found if message["kind"] == "request" else None


def recent(stored: Stored, count: int) -> Stored:
    """The whole turns among the last `count` messages, and at least the last turn."""
    starts = [index for index, message in enumerate(stored) if question_id(message) is not None]
    if len(stored) <= count or not starts:
        return stored
    return stored[next((index for index in starts if index >= len(stored) - count), starts[-1]) :]


async def read_recent(session: AsyncSession | AsyncTransaction, count: int) -> Stored:
    """`recent` for a session, without reading all of a long history."""
    wanted = count + 1
    while len(stored := await session.last(VARIABLE, wanted)) == wanted and not any(map(question_id, stored)):
        wanted *= 2
    return recent(stored, count)


def load(stored: Stored) -> list[ModelMessage]:
    """Convert stored messages to objects."""
    return ModelMessagesTypeAdapter.validate_python(stored)


def dump(messages: list[ModelMessage]) -> Stored:
    """Convert messages to what is stored."""
    stored: Stored = ModelMessagesTypeAdapter.dump_python(messages, mode="json")
    return stored


def approval_id(messages: Sequence[ModelMessage], call_id: object) -> str:
    """Identifies a call of the last response. Some providers reuse the ids of calls in later responses."""
    last = next((it for it in reversed(messages) if isinstance(it, ModelResponse)), None)
    return f"{call_id}@{last.timestamp.timestamp() if last else ''}"


def mark_approvals(messages: Sequence[ModelMessage], calls: Sequence[ToolCallPart]) -> None:
    """Record which calls of the last response need approval. Once answered, they look like other calls."""
    for last in [it for it in messages if isinstance(it, ModelResponse)][-1:]:
        last.metadata = {**(last.metadata or {}), _APPROVALS: [call.tool_call_id for call in calls]}


def has_approved_call(stored: Stored) -> bool:
    """Whether a call that needed approval has any result other than a denial."""
    asked: list[str] = []
    for message in stored:
        if message["kind"] == "response":
            asked = (message.get("metadata") or {}).get(_APPROVALS, [])
        elif any(
            it.get("tool_call_id") in asked and it.get("outcome") != "denied" for it in message["parts"]
        ):
            return True
    return False


def close_calls(
    messages: Sequence[ModelMessage], outcome: Literal["denied", "interrupted"], text: str
) -> list[ModelMessage]:
    """A message with results for the last response's unanswered tool calls, if there are any.

    Without it, they would look like requests for approval.
    """
    answered: set[str] = set()
    for message in reversed(messages):
        if isinstance(message, ModelResponse):
            calls = [call for call in message.tool_calls if call.tool_call_id not in answered]
            parts = [ToolReturnPart(it.tool_name, text, it.tool_call_id, outcome=outcome) for it in calls]
            return [ModelRequest(parts)] if parts else []
        answered.update(getattr(part, "tool_call_id", "") for part in message.parts)
    return []
