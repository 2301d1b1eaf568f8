"""Encodes and decodes the values of variables and programs. Arrays travel as raw bytes."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any as Value
from typing import Final

from google.protobuf.any_pb2 import Any

from snakepit._values import _arrays, _encoding, _pickles

_PLAIN: Final = frozenset((type(None), bool, int, float, str, bytes, dict))
# For these type names, or none, an array stays an array. A `list` gets its elements.
_ARRAYS: Final = frozenset(("", "tensor", "embedding"))
_SUFFIX: Final = ".binary"


@dataclass(frozen=True, slots=True)
class Codec:
    """Encodes and decodes values. `allow_pickle`: read pickled numbers of old clients."""

    allow_pickle: bool = False

    def encode(self, value: object, type_name: str = "", *, name: str = "value") -> tuple[Any, bytes | None]:
        """Encode a value as an Any and an optional payload. An array becomes a tensor, or an embedding."""
        if type(value) in _PLAIN or type_name not in _ARRAYS:
            return _encoding.encode(value, name=name)
        if type_name == "tensor" and isinstance(value, (list, tuple)):
            return _encoding.encode({"shape": _arrays.shape_of(value), "data": value}, "tensor", name=name)
        raw = _arrays.raw(value)
        if raw is None:
            return _encoding.encode(value, name=name)
        return encode_raw(raw, "embedding" if type_name == "embedding" else "tensor")

    def decode(self, value: Any, binary: bytes | None = None) -> Value:
        """Decode a value. Raises Invalid if the content contradicts the type."""
        if not _encoding.is_array(value, binary):
            return _encoding.decode(value, binary)
        if self.allow_pickle:
            description = _encoding.binary_format(value.value)
            if description.get("binary_format") == "pickle":
                return _pickles.read(description, binary or b"")
        payload = binary or b""
        return _arrays.read(_encoding.describe_array(value.value, payload), payload)


def encode_raw(raw: _arrays.Raw, kind: str) -> tuple[Any, bytes]:
    """Encode a raw array as type `kind`: its description, and its payload."""
    description = {"type": kind, "dtype": raw.dtype, "shape": raw.shape, "binary_format": "raw"}
    return Any(
        type_url=_encoding.URL_PREFIX + kind + _SUFFIX, value=json.dumps(description).encode()
    ), raw.data


def type_name(encoded: Any) -> str:
    """The type of an encoded value."""
    return encoded.type_url.removeprefix(_encoding.URL_PREFIX).removesuffix(_SUFFIX)
