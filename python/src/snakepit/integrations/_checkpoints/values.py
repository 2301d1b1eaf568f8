"""Converts the values of channels to the form that records contain, and back.

A value is serialized as text, `<type>:<Base64>`. A long text is cut into parts, of which all but the last end
with `~`. A record has one of these forms for each value:

- `{"one": segments}`: one text.
- `{"list": segments}`: one text for each item of a list.
- `{"map": {key: form}}`: the input of a graph, whose keys are names of channels.

A segment is a text, or `[list, start, end]` for parts that are in a list of the thread.
"""

from __future__ import annotations

import base64
import hashlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from langgraph.checkpoint.serde.base import SerializerProtocol
from langgraph.checkpoint.serde.encrypted import EncryptedSerializer

from snakepit._scope import Pause, Steps
from snakepit.integrations._checkpoints.lists import REQUEST_BYTES, VALUES, Lists, Place, list_of_channel

Form = dict[str, Any]
# Items of lists, by the name of the list and the position.
Parts = Mapping[str, Mapping[int, str]]

_INPUT: Final = "__start__"
_MORE: Final = "~"
# A list of smaller items, such as numbers, is stored as one value.
_ITEM_BYTES_MIN: Final = 32
# Each checkpoint repeats the values that its record contains, so they must be small.
_REPEATED_BYTES_MAX: Final = 128
# The total size of the values in one record.
_RECORD_BYTES_MAX: Final = 64 << 10
_WAIT_S: Final = 0.005
_WAITS_MAX: Final = 200


class Writer:
    """Stores the values of one record."""

    def __init__(self, lists: Lists, serde: SerializerProtocol) -> None:
        self._lists = lists
        self._serde = serde
        self._room = _RECORD_BYTES_MAX

    def store(self, channel: str, value: Any, *, is_state: bool) -> Steps[Form]:
        """Store what the thread does not have yet. `is_state`: later checkpoints may have the same value.

        New items of inputs and writes stay out of the channel's list. Reducers change them, for example by
        giving ids to messages, so they would leave a gap in the state after each turn.
        """
        if channel == _INPUT and type(value) is dict and all(type(key) is str for key in value):
            forms = {}
            for key, item in value.items():
                forms[key] = yield from self.store(key, item, is_state=False)
            return {"map": forms}
        if type(value) is list and value and len(_plain(self._serde, value[0])[1]) >= _ITEM_BYTES_MIN:
            if is_state:
                return {"list": (yield from self._segments(value, list_of_channel(channel), 0))}
            return {"list": (yield from self._segments(value, VALUES, _RECORD_BYTES_MAX))}
        inline_bytes_max = _REPEATED_BYTES_MAX if is_state else _RECORD_BYTES_MAX
        return {"one": (yield from self._segments([value], VALUES, inline_bytes_max))}

    def _segments(self, values: list[Any], name: str, inline_bytes_max: int) -> Steps[list[Any]]:
        """Values that are new, and too large for the record, are added to the list `name`."""
        lists = self._lists
        serialized = [_plain(self._serde, value) for value in values]
        keys = [_hash(plain) for plain in serialized]
        # A subgraph stores the same messages as its parent, at the same time. To wait only saves space.
        for _ in range(_WAITS_MAX):
            if lists.arriving.isdisjoint(keys):
                break
            yield Pause(_WAIT_S)
        texts_or_keys: list[str | bytes] = []
        new: dict[bytes, list[str]] = {}
        is_encrypted = isinstance(self._serde, EncryptedSerializer)
        for value, plain, key in zip(values, serialized, keys, strict=True):
            if key not in lists.places and key not in new:
                text = dumps(self._serde, value) if is_encrypted else _to_text(plain)
                if len(text) <= min(inline_bytes_max, self._room):
                    self._room -= len(text)
                    texts_or_keys.append(text)
                    continue
                new[key] = _cut(text)
            texts_or_keys.append(key)
        yield from _add(lists, name, new)
        return _join(part for item in texts_or_keys for part in _parts_of(item, lists.places))


def _add(lists: Lists, name: str, new: Mapping[bytes, list[str]]) -> Steps[None]:
    """Add the parts of values to a list, and remember their places."""
    lists.arriving.update(new)
    try:
        positions = iter((yield from lists.add(name, [part for parts in new.values() for part in parts])))
        for key, parts in new.items():
            lists.places[key] = [(name, next(positions)) for _ in parts]
    finally:
        lists.arriving.difference_update(new)


def _parts_of(item: str | bytes, places: Mapping[bytes, list[Place]]) -> Iterable[str | Place]:
    return (item,) if isinstance(item, str) else places[item]


def _join(parts: Iterable[str | Place]) -> list[Any]:
    """Segments, with one for each sequence of successive places."""
    segments: list[Any] = []
    for part in parts:
        last = segments[-1] if segments else ""
        if isinstance(part, str):
            segments.append(part)
        elif isinstance(last, list) and (last[0], last[2]) == part:
            last[2] += 1
        else:
            segments.append([*part, part[1] + 1])
    return segments


def references(forms: Iterable[Form]) -> Iterator[list[Any]]:
    """All segments that refer to a list."""
    for form in forms:
        ((kind, content),) = form.items()
        if kind == "map":
            yield from references(content.values())
        else:
            yield from (segment for segment in content if isinstance(segment, list))


def ranges_by_list(forms: Iterable[Form]) -> dict[str, set[tuple[int, int]]]:
    """The ranges of positions that these values need."""
    ranges = defaultdict(set)
    for name, start, end in references(forms):
        ranges[name].add((start, end))
    return ranges


def read_parts(lists: Lists, forms: Iterable[Form]) -> Steps[Parts]:
    """Read what `load` needs for these values."""
    parts = {}
    for name, ranges in ranges_by_list(forms).items():
        parts[name] = yield from lists.read(name, ranges)
    return parts


def load(form: Form, parts: Parts, serde: SerializerProtocol, places: dict[bytes, list[Place]] | None) -> Any:
    """The value. Adds to `places` where its items are, so that the next checkpoint can refer to them."""
    ((kind, content),) = form.items()
    if kind == "map":
        return {key: load(item, parts, serde, places) for key, item in content.items()}
    values = []
    for text, found_at in _texts(content, parts):
        values.append(loads(serde, text))
        if places is not None and found_at:
            # A value that was loaded may be serialized to other bytes than the stored ones.
            places[_hash(_plain(serde, values[-1]))] = found_at
    return values if kind == "list" else values[0]


def _texts(segments: Iterable[Any], parts: Parts) -> Iterator[tuple[str, list[Place]]]:
    places: list[Place] = []
    for segment in segments:
        if isinstance(segment, str):
            yield segment, []
            continue
        name, start, end = segment
        for position in range(start, end):
            places.append((name, position))
            if not parts[name][position].endswith(_MORE):
                yield "".join(parts[name][at].removesuffix(_MORE) for name, at in places), places
                places = []


def dumps(serde: SerializerProtocol, value: Any) -> str:
    """A value as text."""
    return _to_text(serde.dumps_typed(value))


def loads(serde: SerializerProtocol, text: str) -> Any:
    """The value of a text."""
    kind, _, data = text.rpartition(":")
    return serde.loads_typed((kind, base64.b64decode(data)))


def _to_text(typed: tuple[str, bytes]) -> str:
    return f"{typed[0]}:{base64.b64encode(typed[1]).decode()}"


def _cut(text: str) -> list[str]:
    parts = [text[start : start + REQUEST_BYTES] for start in range(0, len(text), REQUEST_BYTES)]
    return [*(part + _MORE for part in parts[:-1]), parts[-1]]


def _plain(serde: SerializerProtocol, value: Any) -> tuple[str, bytes]:
    """Serialize without encryption, which would give other bytes each time."""
    return (serde.serde if isinstance(serde, EncryptedSerializer) else serde).dumps_typed(value)


def _hash(typed: tuple[str, bytes]) -> bytes:
    return hashlib.sha256(typed[0].encode() + b":" + typed[1]).digest()
