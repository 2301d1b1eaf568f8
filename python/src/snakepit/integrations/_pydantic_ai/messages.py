"""The variable `chat`: a list of pydantic-ai's messages, in which each turn starts with a marked question."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Any, Final, Literal, NotRequired, TypedDict, cast

from pydantic_ai import ModelMessage, ModelMessagesTypeAdapter, ModelRequest, ToolReturnPart

from snakepit._values._redaction import redact_value

VARIABLE: Final = "chat"
# The key in a question's metadata that has its id in the page.
QUESTION_ID: Final = "question_id"
# The keys in the metadata of a failed or stopped turn's last message.
FAILED: Final = "turn_failed"
STOPPED: Final = "turn_stopped"
# The model's client fills in these fields of a response, so they can have its credentials.
_FROM_CLIENT: Final = ("provider_url", "failed_attempts")


class Part(TypedDict, total=False):
    """The fields of a stored part that we use."""

    part_kind: str
    tool_name: str
    tool_call_id: str
    outcome: str
    answered_by: str | None
    ui_visibility: str | None


class Message(TypedDict):
    """The fields of a stored message that we use."""

    kind: Literal["request", "response"]
    parts: list[Part]
    timestamp: str
    metadata: dict[str, Any] | None
    state: NotRequired[str]


def load(stored: Sequence[Message]) -> list[ModelMessage]:
    """Convert stored messages to objects."""
    return ModelMessagesTypeAdapter.validate_python(stored)


def dump(messages: list[ModelMessage]) -> list[Message]:
    """Convert messages to what is stored."""
    stored: list[Message] = ModelMessagesTypeAdapter.dump_python(messages, mode="json")
    for message in cast("list[dict[str, Any]]", stored):
        for name in message.keys() & _FROM_CLIENT:
            message[name] = redact_value(message[name])
    return stored


def question_id(message: Message) -> str | None:
    """The id of a stored message if it starts a turn."""
    found: str | None = (message.get("metadata") or {}).get(QUESTION_ID)
    return found if message["kind"] == "request" else None


def with_metadata(message: Message, key: str, value: object) -> Message:
    """A copy of a message with one more entry in its metadata."""
    return {**message, "metadata": {**(message.get("metadata") or {}), key: value}}


def recent(stored: list[Message], count: int) -> list[Message]:
    """The whole turns among the last `count` messages, and at least the last turn."""
    starts = [index for index, message in enumerate(stored) if question_id(message) is not None]
    if len(stored) <= count or not starts:
        return stored
    return stored[next((index for index in starts if index >= len(stored) - count), starts[-1]) :]


def last_response(messages: Sequence[Message]) -> Message | None:
    """The model's latest response."""
    return next((message for message in reversed(messages) if message["kind"] == "response"), None)


def response_key(message: Message) -> str | None:
    """Identifies a response across the attempts of its turn. None for a request."""
    if message["kind"] != "response":
        return None
    return " ".join([message["timestamp"], *(call["tool_call_id"] for call in _calls(message))])


def call_key(messages: Sequence[Message], call_id: object) -> str:
    """Identifies a call of the last response, also in approvals. Some providers reuse the ids of calls."""
    response = last_response(messages)
    return f"{call_id}@{datetime.fromisoformat(response['timestamp']).timestamp() if response else ''}"


def open_calls(messages: Sequence[Message]) -> dict[str, Part]:
    """The calls of the last response that have no result, by their ids."""
    answered: set[str | None] = set()
    for message in reversed(messages):
        if message["kind"] == "response":
            return {it["tool_call_id"]: it for it in _calls(message) if it["tool_call_id"] not in answered}
        answered.update(part.get("tool_call_id") for part in message["parts"])
    return {}


def result_of(
    messages: Sequence[Message],
    call_id: str,
    outcome: Literal["success", "denied", "interrupted"],
    content: Any,
) -> Part:
    """A result for an open call. It has the time of the call, so that every reader computes the same."""
    call = open_calls(messages)[call_id]
    response = last_response(messages)
    assert response is not None  # noqa: S101
    time = datetime.fromisoformat(response["timestamp"])
    result = ToolReturnPart(call["tool_name"], content, call_id, outcome=outcome, timestamp=time)
    [part] = dump([ModelRequest([result])])[0]["parts"]
    if call.get("ui_visibility"):
        part["ui_visibility"] = call["ui_visibility"]
    return part


def request_of(parts: list[Part]) -> Message:
    """A request with these parts."""
    return {**dump([ModelRequest([])])[0], "parts": parts}


def _calls(response: Message) -> list[Part]:
    return [part for part in response["parts"] if part["part_kind"] == "tool-call"]
