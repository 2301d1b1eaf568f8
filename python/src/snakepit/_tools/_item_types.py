"""Carries the descriptions of tables and arrays with the items of a job, whose messages have no metadata.

The descriptions are a segment of the item's type URL. Readers of every release take the type from the last
segment alone, so those that don't know the descriptions still get the unchanged JSON.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any
from urllib.parse import parse_qsl, urlencode

from snakepit._proto.session_v1_pb2 import JobItem
from snakepit._tools import _descriptions
from snakepit._values import _encoding, _tool_values


def with_metadata(type_url: str, metadata: Mapping[str, str]) -> str:
    """The type URL of an item with these descriptions."""
    host, _, name = type_url.rpartition("/")
    return f"{host}/{urlencode(metadata)}/{name}"


def decode(item: JobItem, typed_tool: str = "") -> Any:
    """The value of an item. With `typed_tool`, the value is for a typed stream."""
    encoded, payload = item.value, item.binary_value
    # Most items are tokens, which have no descriptions.
    if not payload and (text := _encoding.decode_text(encoded)) is not None:
        return text
    value = _tool_values.decode(encoded, payload or None)
    if len(segments := encoded.type_url.split("/")) != 3:
        return value
    return _descriptions.attach(value, dict(parse_qsl(segments[1])), is_typed=bool(typed_tool))
