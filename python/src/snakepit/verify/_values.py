"""Decodes the arguments and results that events hold as bytes, for the field `values` of a change."""

from __future__ import annotations

import json
import zlib
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from struct import unpack
from typing import Any, Final, cast

from ._change import number, show_array, show_bytes
from ._documents import NotJson, whole_document
from ._reals import Real
from ._wire import Damaged, Fields, split

Values = dict[str, object]
# Converts a `google.protobuf.Any` and its binary payload.
_Decoder = Callable[[bytes, bytes], object]

_SEALED: Final = b"snakepit-sealed/"
# The payload of a step that has changed a transaction begins with this line.
_STEP_WRITES: Final = b'{"versions":{"__snakepit_bytes__":'
_COMPRESSED: Final = (b".snapshot", b".stream", b".async_stream")
_INFLATED_BYTES_MAX: Final = 16 << 20
# The tag and the `struct` format of each wrapper of a float, and its size with the tag.
_FLOATS: Final = {b"DoubleValue": (0x09, "<xd", 9), b"FloatValue": (0x0D, "<xf", 5)}


class _Message:
    """A protobuf message whose schema may have more fields than are read here."""

    def __init__(self, data: bytes) -> None:
        self.numbers: dict[int, int] = {}
        self.contents: dict[int, list[bytes]] = defaultdict(list)
        for field, content in split(data):
            if isinstance(content, int):
                self.numbers[field] = content
            else:
                self.contents[field].append(content)

    def data(self, field: int) -> bytes:
        return self.contents[field][-1] if self.contents[field] else b""

    def text(self, field: int) -> str:
        return self.data(field).decode()

    def map(self, field: int) -> dict[str, bytes]:
        return {entry.text(1): entry.data(2) for entry in map(_Message, self.contents[field])}


def _request(values: Values, name: str, request: _Message, decode: _Decoder) -> None:
    payloads = request.map(6)
    arguments = {key: decode(value, payloads.pop(key, b"")) for key, value in request.map(3).items()}
    values[name] = arguments | {key: show_bytes(payload) for key, payload in payloads.items()}
    if optional := request.map(102):
        values[f"{name}_if_declared"] = {key: decode(value, b"") for key, value in optional.items()}


def _response(values: Values, name: str, response: _Message, decode: _Decoder) -> None:
    if response.numbers.get(1):
        values[name] = decode(response.data(2), response.data(6))
    elif response.contents[100]:
        error = _Message(response.data(100))
        values["error"] = {"type": error.text(1), "message": error.text(2)}
    else:
        values["error"] = {"type": "", "message": response.text(3)}


def _chunk(values: Values, name: str, chunk: _Message, _: _Decoder) -> None:
    data = chunk.data(2)
    if not data and chunk.numbers.get(3):
        return
    is_binary = chunk.map(4).get("content_type") == b"application/octet-stream"
    try:
        item = show_bytes(data) if is_binary else whole_document(data)
    except NotJson:
        item = _text_or_bytes(data)
    cast("list[object]", values.setdefault(name, [])).append(item)


def _step_result(values: Values, name: str, result: _Message, decode: _Decoder) -> None:
    value, payload = _Message(result.data(1)), result.data(2)
    if payload.startswith(_STEP_WRITES):
        payload = payload.split(b"\n", 1)[-1]
    values[name] = decode(result.data(1), payload)
    if value.data(1).endswith(_COMPRESSED) and not value.data(2):
        with suppress(zlib.error, NotJson):
            inflater = zlib.decompressobj()
            text = inflater.decompress(payload, _INFLATED_BYTES_MAX)
            if inflater.eof and len(text) < _INFLATED_BYTES_MAX:
                values[name] = whole_document(text)


# The fields that hold values. node/evidence/src/payload/values.rs has the same table.
VALUE_FIELDS: Final[tuple[tuple[str, str, Callable[[Values, str, _Message, _Decoder], None]], ...]] = (
    ("CallStarted", "arguments", _request),
    ("CallEnded", "result", _response),
    ("CallChunksPut", "chunks", _chunk),
    ("JobSubmitted", "arguments", _request),
    ("JobStepStored", "result", _step_result),
    ("JobEntryRecorded", "arguments", _step_result),
    ("JobEntryRecorded", "result", _step_result),
    ("JobAnswered", "value", _step_result),
)


def values_of(kind: str, payload: Fields, *, for_display: bool = False) -> Values | None:
    """The values of an event, except for encrypted ones; None if its kind has none.

    They follow the rules of the export format. With `for_display`, they are as their tool saw them.
    """
    rows = [(field, add) for event, field, add in VALUE_FIELDS if event == kind]
    values: Values = {}
    for field, add in rows:
        contents = payload[field]
        for data in contents if isinstance(contents, list) else [contents]:
            if data and not data.startswith(_SEALED):
                # Bytes that aren't the expected message have no value.
                with suppress(Damaged, UnicodeDecodeError):
                    add(values, field, _Message(data), _displayed_value if for_display else _value)
    return values if rows else None


def add_values(shown: dict[str, Any], event: Fields, *, for_display: bool = False) -> None:
    """Add the values of a decoded event to its readable fields."""
    values = values_of(shown["event"], event["payload"][1], for_display=for_display)
    if values is not None:
        shown["change"]["values"] = values


def _displayed_value(encoded: bytes, payload: bytes) -> object:
    """Like `_value`, except that a packed wrapper keeps its type even if its bytes are also valid JSON."""
    message = _Message(encoded)
    _, package, name = message.data(1).rpartition(b"google.protobuf.")
    if package and not payload:
        with suppress(Damaged):
            return _wrapped(name, message.data(2))
    return _value(encoded, payload)


def _value(encoded: bytes, payload: bytes) -> object:
    """A `google.protobuf.Any` with its binary payload."""
    message = _Message(encoded)
    url, data = message.data(1), message.data(2)
    if url.endswith(b".binary"):
        return _array(data, payload)
    if url.endswith(b".bytes") or (payload and not data):
        return show_bytes(payload or data)
    with suppress(NotJson):
        return whole_document(data)
    _, package, name = url.rpartition(b"google.protobuf.")
    if package:
        with suppress(Damaged):
            return _wrapped(name, data)
    return _text_or_bytes(data) if data else None


def _text_or_bytes(data: bytes) -> object:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return show_bytes(data)


def _array(description: bytes, data: bytes) -> object:
    with suppress(ValueError):
        match whole_document(description):
            case {"binary_format": "raw", "dtype": str(dtype), "shape": list(lengths)}:
                shape = [int(it) for it in lengths if isinstance(it, bytes) and it.isdigit()]
                if len(shape) == len(lengths) and _is_small(shape):
                    return show_array({"dtype": dtype, "shape": shape, "data": data})
    return show_bytes(data)


def _is_small(shape: list[int]) -> bool:
    """Whether each length, and the product up to it, fits into 64 bits."""
    product = 1
    for length in shape:
        product *= length
        if (product | length) >> 64:
            return False
    return True


def _wrapped(name: bytes, data: bytes) -> object:
    """The content of a wrapper such as `Int64Value`. Raises Damaged unless it has at most its one field."""
    if name in _FLOATS:
        tag, layout, size = _FLOATS[name]
        if not data or (data[0], len(data)) == (tag, size):
            return Real(unpack(layout, data or bytes(size))[0])
    tag = 0x0A if name == b"StringValue" else 0x08
    data = data or bytes([tag, 0])
    match name, split(data) if data[0] == tag else []:
        case b"StringValue", [(_, bytes(text))]:
            return _text_or_bytes(text)
        case b"BoolValue", [(_, int(content))]:
            return content != 0
        case ((b"Int32Value" | b"Int64Value"), [(_, int(content))]):
            return number(content - (content >> 63 << 64))
        case ((b"UInt32Value" | b"UInt64Value"), [(_, int(content))]):
            return number(content)
    raise Damaged("the value is not a wrapper")


def to_text(value: object) -> str:
    """A readable field as JSON text."""
    if isinstance(value, bytes):
        return value.decode()
    if isinstance(value, dict):
        return "{" + ", ".join(f"{to_text(key)}: {to_text(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(to_text, value)) + "]"
    return json.dumps(float(value) if isinstance(value, Real) else value, ensure_ascii=False)
