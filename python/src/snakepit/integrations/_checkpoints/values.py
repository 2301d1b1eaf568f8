"""Converts the values of channels to the form that records contain, and back.

`pieces` divides a value, and each piece becomes a text. A long text is cut into parts, of which all but the
last end with `~`. A record has `{kind: segments}` for each value, or `{"map": {channel: form}}` for an input.
A segment is a text, or `[list, start, end]` for parts that are in a list of the thread.

Forms of the kinds `lists` and `maps` also have the key `format`. It makes releases fail that do not know
them, and would read only the first piece.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from snakepit._client._scope import Pause, Steps
from snakepit.integrations._checkpoints import pieces
from snakepit.integrations._checkpoints.lists import REQUEST_BYTES, VALUES, Lists, Place, list_of_channel
from snakepit.integrations._checkpoints.pieces import Divided
from snakepit.integrations._checkpoints.serializer import Key, Plain, Serializer, proof_of

Form = dict[str, Any]
# Items of lists, by the name of the list and the position.
Parts = Mapping[str, Mapping[int, str]]

_FORMAT: Final = "format"
_MORE: Final = "~"
# A smaller piece that occurs twice in a value is stored twice. Otherwise each "ok" in a chat would be a gap.
_SHARED_TWICE_BYTES_MIN: Final = 4096
# Each checkpoint repeats the values that its record contains, so they must be small.
_REPEATED_BYTES_MAX: Final = 128
# The total size of the values in one record.
_RECORD_BYTES_MAX: Final = 64 << 10
_WAIT_S: Final = 0.005
_WAITS_MAX: Final = 200


class Writer:
    """Stores the values of one record."""

    def __init__(self, lists: Lists, serializer: Serializer) -> None:
        self._lists = lists
        self._serializer = serializer
        self._room = _RECORD_BYTES_MAX
        # By channel, for a serializer that is not stable.
        self.proofs: dict[str, str] = {}

    def store(self, channel: str, value: Divided, *, is_state: bool) -> Steps[Form]:
        """Store what the thread does not have yet. `is_state`: later checkpoints may have the same value.

        New items of inputs and writes stay out of the channel's list. Reducers change them, for example by
        giving ids to messages, so they would leave a gap in the state after each turn.
        """
        if value.kind == "map":
            forms = {}
            for name, item in value.channels.items():
                forms[name] = yield from self.store(name, item, is_state=False)
            return {"map": forms}
        if not is_state:
            name, inline_bytes_max = VALUES, _RECORD_BYTES_MAX
        elif value.kind == "one":
            name, inline_bytes_max = VALUES, _REPEATED_BYTES_MAX
        else:
            name, inline_bytes_max = list_of_channel(channel), 0
        keys = [self._serializer.key(plain) for plain in value.pieces]
        segments = yield from self._segments(value.pieces, _numbered(keys), name, inline_bytes_max)
        form: Form = {value.kind: segments}
        if is_state and not self._serializer.is_stable and any(references([form])):
            self.proofs[channel] = self._serializer.dumps(proof_of(keys))
        return form if value.kind in ("one", "list") else form | {_FORMAT: 2}

    def store_header(self, plain: Plain) -> Steps[str | Form]:
        """The text of a header, or its form if it is too large for a record."""
        if len(plain[1]) <= _RECORD_BYTES_MAX:
            return self._serializer.to_text(plain)
        return (yield from self.store("", Divided("one", [plain]), is_state=False))

    def _segments(
        self, serialized: list[Plain], keys: list[bytes], name: str, inline_bytes_max: int
    ) -> Steps[list[Any]]:
        """Pieces that are new, and too large for the record, are added to the list `name`."""
        lists = self._lists
        # A subgraph stores the same messages as its parent, at the same time. To wait only saves space.
        for _ in range(_WAITS_MAX):
            if lists.arriving.isdisjoint(keys):
                break
            yield Pause(_WAIT_S)
        texts_or_keys: list[str | bytes] = []
        new: dict[bytes, list[str]] = {}
        for plain, key in zip(serialized, keys, strict=True):
            if key not in lists.places and key not in new:
                text = self._serializer.to_text(plain)
                if len(text) <= min(inline_bytes_max, self._room):
                    self._room -= len(text)
                    texts_or_keys.append(text)
                    continue
                new[key] = _cut(text)
            texts_or_keys.append(key)
        yield from _add(lists, name, new)
        return _join(part for item in texts_or_keys for part in _parts_of(item, lists.places))


def _numbered(keys: Iterable[Key]) -> list[bytes]:
    """The keys of `Lists.places` for the pieces of one value."""
    counts: Counter[bytes] = Counter()
    numbered = []
    for digest, size in keys:
        numbered.append(digest + str(counts[digest]).encode())
        counts[digest] += size < _SHARED_TWICE_BYTES_MIN
    return numbered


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


def _open(form: Form) -> tuple[str, Any]:
    """The kind of a form, and its content."""
    (found,) = (item for item in form.items() if item != (_FORMAT, 2))
    return found


def references(forms: Iterable[Form]) -> Iterator[list[Any]]:
    """All segments that refer to a list."""
    for form in forms:
        kind, content = _open(form)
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


def load(form: Form, parts: Parts, serializer: Serializer) -> Any:
    """The value."""
    kind, content = _open(form)
    if kind == "map":
        return {name: load(item, parts, serializer) for name, item in content.items()}
    return pieces.join(kind, [serializer.loads(text) for text, _ in _texts(content, parts)])


def load_and_remember(
    form: Form, parts: Parts, serializer: Serializer, places: dict[bytes, list[Place]], proof: str | None
) -> Any:
    """The value. Adds to `places` where its pieces are, so that the next checkpoint can refer to them."""
    kind, content = _open(form)
    if kind == "map":
        return {
            name: load_and_remember(item, parts, serializer, places, None) for name, item in content.items()
        }
    texts = list(_texts(content, parts))
    loaded = [serializer.load_with_key(text) for text, _ in texts]
    keys = [key for _, key in loaded]
    if serializer.is_stable or (proof is not None and serializer.loads(proof) == proof_of(keys)):
        places.update((key, at) for key, (_, at) in zip(_numbered(keys), texts, strict=True) if at)
    return pieces.join(kind, [value for value, _ in loaded])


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


def _cut(text: str) -> list[str]:
    parts = [text[start : start + REQUEST_BYTES] for start in range(0, len(text), REQUEST_BYTES)]
    return [*(part + _MORE for part in parts[:-1]), parts[-1]]
