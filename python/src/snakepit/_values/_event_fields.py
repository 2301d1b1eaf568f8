"""Converts the messages of the event log to Python values. The names of the fields are those of exports."""

from __future__ import annotations

from collections.abc import MutableSequence
from typing import Any, Final

from google.protobuf.message import Message

from snakepit._proto import events_v1_pb2 as events
from snakepit._values import _arrays, _encoding

_JSON: Final = "_json"
# Fields that only link to other events.
_LINKS: Final = frozenset({"past"})


def fields_of(message: Message) -> dict[str, Any]:
    """All fields of a message by name, except links. Fields that contain JSON are decoded."""
    if isinstance(message, events.JobOptions):
        # An option that is not set differs from 0: the tool decides.
        given = {field.name: value for field, value in message.ListFields()}
        return {field.name: given.get(field.name) for field in message.DESCRIPTOR.fields}
    return {
        field.name.removesuffix(_JSON): _decode(field, getattr(message, field.name))
        for field in message.DESCRIPTOR.fields
        if field.name not in _LINKS
    }


def _decode(field: Any, content: Any) -> Any:
    if field.name.endswith(_JSON):
        if isinstance(content, MutableSequence):
            return [_encoding.decode_json(text.encode()) for text in content]
        return _encoding.decode_json(content.encode()) if content else {}
    if field.message_type is not None and field.message_type.GetOptions().map_entry:
        # The other maps contain texts.
        return sorted(content) if field.name == "tools" else dict(content)
    if isinstance(content, MutableSequence):
        return [_item(item) for item in content]
    return _item(content)


def _item(content: Any) -> Any:
    if isinstance(content, events.Value):
        return _value(content)
    return fields_of(content) if isinstance(content, Message) else content


def _value(value: events.Value) -> Any:
    """The value as a session returns it. A sealed value stays encrypted."""
    kind = value.WhichOneof("kind")
    content: Any = getattr(value, kind) if kind else None
    if kind in {"map_json", "list_json", "big_integer_value"}:
        return _encoding.decode_json(content.encode())
    if kind == "array_value":
        description = _arrays.Description("tensor", content.dtype, tuple(content.shape))
        return _arrays.read(description, content.data)
    if kind == "sealed_value":
        return {"__snakepit_sealed__": content.data, "key_id": content.key_id}
    return None if kind == "null_value" else content
