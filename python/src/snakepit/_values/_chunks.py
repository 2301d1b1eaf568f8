"""The chunks that a streaming tool yields."""

from __future__ import annotations

import os
from dataclasses import dataclass
from typing import Any, Final

from snakepit._stored_paths import keep_stored_path
from snakepit._values import _encoding, _unserializable
from snakepit.errors import Invalid

# Metadata of a chunk that contains bytes and not JSON.
CONTENT_TYPE: Final = "content_type"
OCTETS: Final = "application/octet-stream"


@dataclass(frozen=True, slots=True)
class StreamChunk:
    """A chunk of a stream. Tools can also yield plain values, which are treated as non-final chunks."""

    data: Any
    is_final: bool = False


def encode_chunk(yielded: object, *, arrays: bool = False) -> tuple[bytes, bool, dict[str, str]]:
    """The bytes, the mark of the last chunk and the metadata of a yielded value.

    Any object with `data` and `is_final` counts as a chunk, for example Snakepit's own class. Raises Invalid
    if the data contains an object that cannot be converted to JSON.
    """
    data, is_final = parts(yielded)
    if isinstance(data, (bytes, bytearray)):
        return bytes(data), is_final, {CONTENT_TYPE: OCTETS}
    hook = _encoding.mark_array if arrays else None
    try:
        return _encoding.encode_json(data, name="chunk", hook=hook), is_final, {}
    except Invalid:
        if _unserializable.DETAIL not in os.environ:
            raise
        return _encoding.encode_json(_unserializable.with_markers(data), name="chunk"), is_final, {}


def parts(yielded: Any) -> tuple[Any, bool]:
    """The data of a yielded value, and whether the tool marked it as the last one."""
    # The order matters, because reading `data` of an array of dates raises ValueError.
    if isinstance(yielded, StreamChunk) or (hasattr(yielded, "is_final") and hasattr(yielded, "data")):
        return yielded.data, bool(yielded.is_final)
    return yielded, False


def decode_chunk(data: bytes, metadata: dict[str, str]) -> Any:
    """The value in the bytes of a chunk."""
    if metadata.get(CONTENT_TYPE) == OCTETS:
        return data
    return _encoding.decode_json(data) if data else None


keep_stored_path(__name__)
