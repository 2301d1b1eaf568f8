"""Carries the descriptions of `_tools._details` in the metadata of calls and results."""

from __future__ import annotations

import base64
import json
import zlib
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from snakepit._running import has_safe_defaults
from snakepit._values._argument_types import DTYPES_PREFIX

# Nodes leave this prefix out of digests, and no argument can have such a name.
ARGUMENTS_KEY: Final = f"{DTYPES_PREFIX}*details"
RESULT_KEY: Final = "snakepit.details"
_TEXT_BYTES_MAX: Final = 256 << 20


class Detailed(NamedTuple):
    """The JSON of a result on its way to the reader of a typed call, with its description."""

    value: Any
    details: dict[str, Any]


def to_text(details: dict[str, Any] | None) -> str:
    """A description as metadata; empty if there is none."""
    if not details:
        return ""
    return base64.b64encode(zlib.compress(json.dumps(details, separators=(",", ":")).encode())).decode()


def from_text(text: str) -> dict[str, Any]:
    """The reverse of `to_text`."""
    data = zlib.decompressobj().decompress(base64.b64decode(text), _TEXT_BYTES_MAX)
    details: dict[str, Any] = json.loads(data)
    return details


def attach(value: Any, metadata: Mapping[str, str]) -> Any:
    """A result with its description, if it has one. Jobs that began before version 18 get only the JSON."""
    if RESULT_KEY not in metadata or not has_safe_defaults():
        return value
    return Detailed(value, from_text(metadata[RESULT_KEY]))
