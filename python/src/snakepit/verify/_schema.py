"""The shapes that the decoder needs, built from the generated table of event messages."""

from __future__ import annotations

from typing import Any, Final

from . import _wire
from ._messages import MESSAGES
from ._wire import Shape

_SCALARS: Final[dict[str, tuple[int, Any]]] = {
    "uint64": (_wire.UINT64, 0),
    "uint32": (_wire.UINT32, 0),
    "sint64": (_wire.SINT64, 0),
    "bool": (_wire.BOOL, False),
    "double": (_wire.DOUBLE, 0.0),
    "string": (_wire.TEXT, ""),
    "bytes": (_wire.BYTES, b""),
}
_REPEATED: Final = {
    "uint64": _wire.REPEATED_UINT64,
    "bytes": _wire.REPEATED_BYTES,
    "string": _wire.REPEATED_TEXTS,
}
# For these messages, a missing field differs from an empty one.
_MAY_BE_ABSENT: Final = frozenset({"Value", "WaitCondition", "Answer", "JobOptions", "JobRules"})


def _shape(name: str, message: dict[int, tuple[str, ...]]) -> Shape:
    shape = Shape(name, {}, {})
    for number, (field, kind, *oneof) in message.items():
        encoding, default, content_shape = _field(name, field, kind)
        key, member = (oneof[0], field) if oneof else (field, None)
        shape.table[number << 3 | _wire.WIRE_TYPES.get(encoding, 2)] = (encoding, key, member, content_shape)
        shape.defaults[key] = None if oneof else default
    return shape


def _field(message: str, field: str, kind: str) -> tuple[int, Any, Shape | None]:
    """The encoding of a field, its default, and the shape of its content."""
    if kind in _SCALARS:
        return (*_SCALARS[kind], None)
    modifier, _, item_type = kind.rpartition(" ")
    if modifier == "optional":
        return _SCALARS[item_type][0], None, None
    if modifier == "map":
        return _wire.MAP, {}, _shape(f"{message}.{field}", {1: ("key", "string"), 2: ("value", item_type)})
    if modifier == "repeated":
        content_shape = None if item_type in _REPEATED else _shape(item_type, MESSAGES[item_type])
        return _REPEATED.get(item_type, _wire.REPEATED_MESSAGES), [], content_shape
    content_shape = _shape(kind, MESSAGES[kind])
    return _wire.MESSAGE, None if kind in _MAY_BE_ABSENT else content_shape.defaults, content_shape


EVENT: Final = _shape("Event", MESSAGES["Event"])
# The names of the events, by field name.
NAMES: Final = {field[0]: field[1] for field in MESSAGES["Event"].values() if field[2:] == ("payload",)}
