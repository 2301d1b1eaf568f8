"""Encodes and decodes values by the type of their variable. Large arrays travel as raw bytes."""

from __future__ import annotations

import sys
from array import array
from typing import Any as Value
from typing import Final

from google.protobuf.any_pb2 import Any

from snakepit._values import _arrays, _encoding
from snakepit._values._codec import encode_raw
from snakepit.errors import Invalid
from snakepit_bridge import _pickles

# Larger arrays are sent as raw bytes. An element counts as eight bytes.
BINARY_THRESHOLD: Final = 10_240
_ELEMENT_BYTES: Final = 8
_SUFFIX: Final = ".binary"


def encode(value: object, type_name: str = "") -> tuple[Any, bytes | None]:
    """Encode a value as an Any of this type, or of its own type by default, and an optional payload.

    Raises Invalid if the value cannot be encoded.
    """
    numpy_array = is_numpy_array(value)
    if type_name == "embedding" or (isinstance(value, array) and not type_name):
        return _encode_array("embedding", value, [len(_sequence(value))])
    if type_name == "tensor" or (numpy_array and not type_name):
        if numpy_array:
            return _encode_array("tensor", value, list(value.shape))  # type: ignore[attr-defined]
        shape, data = tensor_parts(value)
        return _encode_array("tensor", data, shape)
    return _encoding.encode(value, type_name)


def encode_inline(value: object) -> Any:
    """Encode a value as an Any for a message without a field for payloads."""
    encoded, payload = _encoding.encode(value)
    if payload is not None:
        encoded.value = payload
    return encoded


def decode(value: Any, payload: bytes | None = None) -> Value:
    """Decode a value. Arrays become lists, tensors maps with `shape` and `data`.

    Raises Invalid if the value cannot be read, or is a pickle and pickles are not allowed.
    """
    if payload and b'"pickle"' in value.value and _encoding.is_array(value, payload):
        description = _encoding.binary_format(value.value)
        if description.get("binary_format") == "pickle":
            data = _pickles.loads(payload)
            is_tensor = description.get("type") == "tensor"
            return {"shape": description.get("shape"), "data": data} if is_tensor else data
    if value.type_url.endswith(_SUFFIX) and not payload and not value.value:
        raise Invalid("the description of a binary value is missing")
    return _encoding.decode(value, payload or None)


def is_numpy_array(value: object) -> bool:
    """Whether the value is a numpy array. Does not import numpy."""
    numpy = sys.modules.get("numpy")
    return numpy is not None and isinstance(value, numpy.ndarray)


def tensor_parts(value: object) -> tuple[list[int], list[Value]]:
    """The shape and the flat elements of a tensor: a map with `shape` and `data`, or nested lists."""
    if isinstance(value, dict):
        if "shape" not in value or "data" not in value:
            raise Invalid("must be a tensor with shape and data")
        data = value["data"]
        flat = _flat(data.tolist() if is_numpy_array(data) else data)
        return [int(n) for n in value["shape"]], flat
    if isinstance(value, (list, tuple)):
        return _arrays.shape_of(value), _flat(value)
    raise Invalid("must be a tensor with shape and data")


def _flat(nested: object) -> list[Value]:
    if not isinstance(nested, (list, tuple)):
        return [nested]
    if not any(isinstance(item, (list, tuple)) for item in nested):
        return list(nested)
    return [leaf for item in nested for leaf in _flat(item)]


def _encode_array(kind: str, value: Value, shape: list[int]) -> tuple[Any, bytes | None]:
    raw = _arrays.raw(value) if is_numpy_array(value) else None
    if raw is None:
        elements = _sequence(value)
        if len(elements) * _ELEMENT_BYTES > BINARY_THRESHOLD:
            raw = _list_raw(elements, shape, floats=kind == "embedding")
        if raw is None:
            content = elements if kind == "embedding" else {"shape": shape, "data": elements}
            return _json(kind, content), None
    return encode_raw(raw, kind)


def _json(kind: str, content: object) -> Any:
    return Any(type_url=_encoding.URL_PREFIX + kind, value=_encoding.encode_json(content))


def _sequence(value: Value) -> list[Value]:
    if isinstance(value, (list, tuple)):
        return list(value)
    tolist = getattr(value, "tolist", None)
    items = tolist() if callable(tolist) else None
    if not isinstance(items, list):
        raise Invalid("must be a numeric list")
    return items


def _list_raw(elements: list[Value], shape: list[int], *, floats: bool) -> _arrays.Raw | None:
    """Encode elements as raw bytes; None if one does not fit, which JSON can still represent."""
    all_integers = not floats and all(type(element) is int for element in elements)
    try:
        packed = array("q" if all_integers else "d", elements)
    except (OverflowError, TypeError):
        return None
    raw = _arrays.raw(packed)
    return raw and raw._replace(shape=tuple(shape))
