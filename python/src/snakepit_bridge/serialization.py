"""Encodes and decodes values, and converts objects that cannot be sent."""

from __future__ import annotations

from typing import Any, Final

from google.protobuf.any_pb2 import Any as WireAny

from snakepit._values import _encoding, _redaction, _unserializable
from snakepit_bridge import _wire
from snakepit_bridge._wire import BINARY_THRESHOLD
from snakepit_bridge.types import TypeValidator, VariableType, type_name

__all__ = [
    "BINARY_THRESHOLD",
    "TypeSerializer",
    "encode_result",
    "redact",
    "to_plain",
    "unserializable_marker",
]

to_plain = _unserializable.to_plain
redact = _redaction.redact
unserializable_marker = _unserializable.mark

_SIMPLE: Final = frozenset((type(None), bool, int, float, str, bytes))


class TypeSerializer:
    """Encodes and decodes values of a variable's type. The methods need no instance."""

    @staticmethod
    def encode_any(value: Any, var_type: VariableType | str) -> tuple[WireAny, bytes | None]:
        """Encode a value as an Any, and a payload if the array is large. Raises ValueError."""
        kind = type_name(var_type)
        return _wire.encode(TypeValidator.validate(value, kind), kind)

    @staticmethod
    def decode_any(any_value: WireAny, binary_data: bytes | None = None) -> Any:
        """Decode an Any and its optional payload. Raises ValueError."""
        return _wire.decode(any_value, binary_data)

    validate_constraints = staticmethod(TypeValidator.validate_constraints)


def encode_result(value: Any) -> tuple[WireAny, bytes | None]:
    """Encode a tool's result. Objects that cannot be sent are converted, or replaced by a marker."""
    return _encoding.encode(_convert(value))


def encode_chunk_data(value: Any) -> bytes:
    """Encode the data of a chunk as JSON, with the same conversions."""
    return _encoding.encode_json(_convert(value))


def _convert(value: Any) -> Any:
    """Convert objects that cannot be sent. A single array stays unchanged, whatever its size."""
    if type(value) in _SIMPLE or _wire.is_numpy_array(value):
        return value
    return to_plain(value)
