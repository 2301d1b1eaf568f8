"""Divides the value of a channel into pieces, so that the next checkpoint can share most of them."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import chain
from typing import Any, Final

from snakepit.integrations._checkpoints.serializer import Plain, Serializer

_INPUT: Final = "__start__"
# Items that are smaller on average, such as numbers, are stored in blocks.
_ITEM_BYTES_MIN: Final = 32
# So are more items than these, because a thread has room for a limited number of pieces.
_ITEMS_MAX: Final = 10_000
# A smaller map, or list of small items, is not divided.
_DIVIDED_BYTES_MIN: Final = 1024
_BLOCK_ITEMS_MIN: Final = 16


@dataclass(frozen=True, slots=True)
class Divided:
    """A serialized value.

    `kind` says what its pieces are:

    - `one`: the value.
    - `list`: the items of a list.
    - `lists`, `maps`: successive parts of a list or a map.
    - `map`: there are none. This is the input of a graph, and `channels` has its values.
    """

    kind: str
    pieces: list[Plain]
    channels: dict[str, Divided] = field(default_factory=dict)


def divide(serializer: Serializer, channel: str, value: Any) -> Divided:
    """Serialize the value of a channel."""
    if channel == _INPUT and type(value) is dict and all(type(key) is str for key in value):
        return Divided("map", [], {key: divide(serializer, key, item) for key, item in value.items()})
    if type(value) is list and value:
        if len(value) <= _ITEMS_MAX:
            pieces = [serializer.to_plain(item) for item in value]
            if _size(pieces) >= _ITEM_BYTES_MIN * len(pieces):
                return Divided("list", pieces)
        pieces = [serializer.to_plain(value[block]) for block in _blocks(len(value))]
        if _size(pieces) >= _DIVIDED_BYTES_MIN:
            return Divided("lists", pieces)
    elif type(value) is dict and len(value) > 1:
        entries = list(value.items())
        pieces = (
            [serializer.to_plain(dict([entry])) for entry in entries] if len(entries) <= _ITEMS_MAX else []
        )
        if _size(pieces) < _ITEM_BYTES_MIN * len(entries):
            pieces = [serializer.to_plain(dict(entries[block])) for block in _blocks(len(entries))]
        if _size(pieces) >= _DIVIDED_BYTES_MIN:
            return Divided("maps", pieces)
    return Divided("one", [serializer.to_plain(value)])


def join(kind: str, pieces: list[Any]) -> Any:
    """The value that consists of these loaded pieces."""
    if kind == "lists":
        return list(chain.from_iterable(pieces))
    if kind == "maps":
        return {key: value for piece in pieces for key, value in piece.items()}
    return pieces if kind == "list" else pieces[0]


def _size(pieces: list[Plain]) -> int:
    return sum(len(data) for _, data in pieces)


def _blocks(length: int) -> Iterator[slice]:
    """Few blocks, of which a longer list has most too: each is the largest power of 4 that remains."""
    start = 0
    while start < length:
        size = _BLOCK_ITEMS_MIN
        while 4 * size <= length - start:
            size *= 4
        yield slice(start, start + size)
        start += size
