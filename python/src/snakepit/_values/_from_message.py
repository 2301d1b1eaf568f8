"""Converts a protobuf message to a dataclass whose fields have the same names."""

from __future__ import annotations

from typing import TypeVar

T = TypeVar("T")


def from_message(kind: type[T], message: object, **converted: object) -> T:
    """Build a dataclass. Fields that aren't in `converted` are copied from the message by name."""
    copied = {name: getattr(message, name) for name in kind.__annotations__ if name not in converted}
    return kind(**copied, **converted)
