"""Encodes results exactly as old versions of Snakepit did, for readers that depend on the details."""

from __future__ import annotations

import json
import math
import os
from collections.abc import AsyncIterator, Iterator
from typing import Any as Value
from typing import Final

from google.protobuf.any_pb2 import Any

from snakepit._values import _encoding, _unserializable
from snakepit.errors import Invalid

ENVIRONMENT: Final = "SNAKEPIT_LEGACY_RESULTS"
STREAMED: Final = {"error": "Streaming tool called on non-streaming endpoint."}
GENERATIONS: Final = ("0.4", "0.13")
# `bool` comes first, because it is a subclass of `int`.
_KINDS: Final = {bool: "boolean", int: "integer", float: "float", str: "string", dict: "map", list: "list"}


def selected_format(adapter: object = None) -> str:
    """The selected format: `0.4`, `0.13` or empty. The environment overrides the adapter's setting."""
    text = os.environ.get(ENVIRONMENT, "") or str(getattr(adapter, "legacy_results", "") or "")
    if text not in ("", *GENERATIONS):
        raise Invalid(f"{ENVIRONMENT} is {text!r}; it must be '0.4', '0.13' or empty")
    return text


def encode(value: Value, generation: str) -> Any:
    """Encode a result in the format of that version."""
    if isinstance(value, (Iterator, AsyncIterator)):
        value = STREAMED
    return _encode_04(value) if generation == "0.4" else _encode_013(value)


def _encode_04(value: Value) -> Any:
    """The format of 0.4: each type has its own name. Types that JSON does not have become text."""
    kind, content = _kind_of(value)
    if kind == "float":
        return _encoding.encode(content)[0]
    try:
        return _any(kind, json.dumps(content))
    except (TypeError, ValueError) as error:
        raise Invalid(f"the result cannot be converted to JSON: {error}") from error


def _encode_013(value: Value) -> Any:
    """The format of 0.13: integers become floats, and NaN inside maps and lists becomes null."""
    kind, content = _kind_of(value)
    if kind == "integer":
        kind, content = "float", float(content)
    if kind == "float":
        return _encoding.encode(content)[0]
    if kind in ("map", "list"):
        content = _finite(_unserializable.to_plain(content))
    text = json.dumps(content, ensure_ascii=False, separators=(",", ":"), default=_unserializable.mark)
    return _any(kind, text)


def _kind_of(value: Value) -> tuple[str, Value]:
    for kind, name in _KINDS.items():
        if isinstance(value, kind):
            return name, value
    return "string", str(value)


def _finite(value: Value) -> Value:
    if isinstance(value, float):
        return value if math.isfinite(value) else None
    if isinstance(value, dict):
        return {key: _finite(item) for key, item in value.items()}
    return [_finite(item) for item in value] if isinstance(value, list) else value


def _any(kind: str, text: str) -> Any:
    return Any(type_url=_encoding.URL_PREFIX + kind, value=text.encode())
