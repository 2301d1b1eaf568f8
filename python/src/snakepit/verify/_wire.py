"""A strict decoder for protobuf: fields that are not in the schema are errors."""

from __future__ import annotations

from struct import unpack_from
from typing import Any, Final, NamedTuple

# The encodings of fields. Values from TEXT on begin with their length.
UINT64: Final = 0
UINT32: Final = 1
SINT64: Final = 2
BOOL: Final = 3
DOUBLE: Final = 4
TEXT: Final = 5
BYTES: Final = 6
MESSAGE: Final = 7
MAP: Final = 8
REPEATED_BYTES: Final = 9
REPEATED_MESSAGES: Final = 10
REPEATED_UINT64: Final = 11
REPEATED_TEXTS: Final = 12

WIRE_TYPES: Final = {UINT64: 0, UINT32: 0, SINT64: 0, BOOL: 0, DOUBLE: 1}
# The sizes of the wire types that have a fixed one.
_FIXED_BYTES: Final = {1: 8, 5: 4}

Fields = dict[str, Any]
# Encoding, key in Fields, name if the key is that of a oneof, and shape of the content.
Entry = tuple[int, str, str | None, Any]


class Damaged(ValueError):
    """The bytes are not a message of the schema."""


class UnknownField(Damaged):
    """A message has a field that the schema lacks. A newer release may have added it."""


class Shape(NamedTuple):
    """A message type: its fields by tag, and their default values."""

    name: str
    table: dict[int, Entry]
    defaults: Fields


def decode(shape: Shape, data: bytes) -> Fields:
    """Decode all fields of a message, with defaults for missing ones. Raises Damaged."""
    try:
        return _read(shape, data, 0, len(data))
    except IndexError:
        raise Damaged(f"{shape.name} ends in the middle of a field") from None
    except UnicodeDecodeError:
        raise Damaged(f"a string in {shape.name} is not UTF-8") from None


# One long function, because function calls would take half of the time.
def _read(shape: Shape, data: bytes, offset: int, end: int) -> Fields:  # noqa: PLR0912
    fields: Fields = {}
    table = shape.table
    while offset < end:
        tag = data[offset]
        offset += 1
        if tag > 127:
            tag, offset = _varint(data, offset - 1)
        if tag not in table:
            raise _unknown(shape, tag)
        encoding, key, member, content_shape = table[tag]
        value: Any
        if encoding >= TEXT:
            size = data[offset]
            offset += 1
            if size > 127:
                size, offset = _varint(data, offset - 1)
            start = offset
            offset += size
            if offset > end:
                raise Damaged(f"{shape.name}.{key} is cut off")
            if encoding == TEXT:
                value = data[start:offset].decode()
            elif encoding == MESSAGE:
                value = _read(content_shape, data, start, offset)
            elif encoding == BYTES:
                value = data[start:offset]
            else:
                value = _append(
                    shape, fields.pop(key, None), (encoding, key, member, content_shape), data[start:offset]
                )
        elif encoding == DOUBLE:
            if offset + 8 > end:
                raise Damaged(f"{shape.name}.{key} is cut off")
            value = unpack_from("<d", data, offset)[0]
            offset += 8
        else:
            value = data[offset]
            offset += 1
            if value > 127:
                value, offset = _varint(data, offset - 1)
            if encoding != UINT64:
                value = _convert_integer(shape, key, encoding, value)
        if key in fields:
            raise Damaged(f"{shape.name}.{key} occurs twice")
        fields[key] = value if member is None else (member, value)
    if offset != end:
        raise Damaged(f"{shape.name} ends in the middle of a field")
    defaults = shape.defaults
    return fields if len(fields) == len(defaults) else {**defaults, **fields}


def _append(shape: Shape, previous: Any, entry: Entry, data: bytes) -> Any:
    """Add one value to a repeated field or a map."""
    encoding, key, _, content_shape = entry
    if encoding == MAP:
        entries = {} if previous is None else previous
        item = _read(content_shape, data, 0, len(data))
        if item["key"] in entries:
            raise Damaged(f"a key of {shape.name}.{key} occurs twice")
        entries[item["key"]] = item["value"]
        return entries
    values = [] if previous is None else previous
    if encoding == REPEATED_BYTES:
        values.append(data)
    elif encoding == REPEATED_TEXTS:
        values.append(data.decode())
    elif encoding == REPEATED_MESSAGES:
        values.append(_read(content_shape, data, 0, len(data)))
    else:
        offset = 0
        while offset < len(data):
            number, offset = _varint(data, offset)
            values.append(number)
    return values


def split(data: bytes) -> list[tuple[int, int | bytes]]:
    """The numbers and contents of a message's fields, without a schema. Raises Damaged."""
    fields: list[tuple[int, int | bytes]] = []
    offset = 0
    try:
        while offset < len(data):
            tag, offset = _varint(data, offset)
            field, wire_type = divmod(tag, 8)
            if field == 0 or wire_type not in {0, 1, 2, 5}:
                raise Damaged(f"a field has the tag {tag}")
            if wire_type in _FIXED_BYTES:
                number = _FIXED_BYTES[wire_type]
            else:
                number, offset = _varint(data, offset)
            if wire_type == 0:
                fields.append((field, number))
            else:
                fields.append((field, data[offset : offset + number]))
                offset += number
    except IndexError:
        raise Damaged("a number is cut off") from None
    if offset > len(data):
        raise Damaged("a field is cut off")
    return fields


def _varint(data: bytes, offset: int) -> tuple[int, int]:
    value = shift = 0
    while True:
        byte = data[offset]
        offset += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            break
        shift += 7
        if shift > 63:
            raise Damaged("a number has more than 10 bytes")
    if value >> 64:
        raise Damaged("a number has more than 64 bits")
    return value, offset


def _convert_integer(shape: Shape, key: str, encoding: int, value: int) -> int | bool:
    if encoding == SINT64:
        return (value >> 1) ^ -(value & 1)
    if value >> (1 if encoding == BOOL else 32):
        raise Damaged(f"{shape.name}.{key} is {value}, which is out of range for its type")
    return bool(value) if encoding == BOOL else value


def _unknown(shape: Shape, tag: int) -> Damaged:
    field, wire_type = tag >> 3, tag & 7
    known = next((entry[1] for known_tag, entry in shape.table.items() if known_tag >> 3 == field), None)
    if known is None:
        return UnknownField(f"{shape.name} has an unknown field {field}")
    return Damaged(f"{shape.name}.{known} has the wire type {wire_type}")
