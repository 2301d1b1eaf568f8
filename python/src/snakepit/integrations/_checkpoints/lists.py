"""The lists of one side of a thread, and what this process knows about them."""

from __future__ import annotations

import json
import zlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from snakepit._client._scope import Scope, Steps
from snakepit._proto import session_v1_pb2 as pb
from snakepit.errors import Conflict
from snakepit.integrations._storage import Commit, batches, read_list

SIDE: Final = "side"
INDEX: Final = "index"
RECORDS: Final = "records"
VALUES: Final = "values"
_CHANNEL_LISTS: Final = 256
VALUE_LISTS: Final = (VALUES, *map(str, range(_CHANNEL_LISTS)))
# Far below the default limits of a value and of a request.
REQUEST_BYTES: Final = 1 << 20
# To read this many items that nobody needs is faster than another request.
_GAP_MAX: Final = 16

# The name of a list, and a position in it.
Place = tuple[str, int]
Record = dict[str, Any]


class Entry(NamedTuple):
    """An item of the index. Only the entry of a checkpoint has a `run_id`, which may be empty."""

    namespace: str
    checkpoint_id: str
    run_id: str | None = None

    @property
    def key(self) -> tuple[str, str]:
        """Identifies the checkpoint. Newer checkpoints have higher keys."""
        return self.checkpoint_id, self.namespace


def list_of_channel(channel: str) -> str:
    """The list for the items of a channel. Channels may share a list, which limits the number of lists."""
    return str(zlib.crc32(channel.encode(errors="surrogatepass")) % _CHANNEL_LISTS)


def merge(ranges: Iterable[tuple[int, int]], gap_max: int = 0) -> list[tuple[int, int]]:
    """Sort ranges of positions, and join those that overlap or have only a small gap between them."""
    merged: list[tuple[int, int]] = []
    for start, end in sorted(ranges):
        if merged and start <= merged[-1][1] + gap_max:
            merged[-1] = merged[-1][0], max(end, merged[-1][1])
        else:
            merged.append((start, end))
    return merged


@dataclass(slots=True)
class Lists:
    """The lists of one side. Threads can share this object, because each change of it is a single step."""

    scope: Scope
    side: str
    # Writes raise Conflict unless these variables are unchanged. The first one is `side`.
    conditions: tuple[pb.Seen, ...]
    entries: list[Entry] = field(default_factory=list)
    # Where the parts of stored values are, by the key of the value.
    places: dict[bytes, list[Place]] = field(default_factory=dict)
    # The keys of values that are being stored.
    arriving: set[bytes] = field(default_factory=set)
    # Whether `places` has the values of a checkpoint.
    was_read: bool = False
    # Whether the session has got the time to live of this checkpointer.
    has_ttl: bool = False

    def variable(self, name: str) -> str:
        """The full name of a list."""
        return f"{self.side}/{name}"

    def read_index(self) -> Steps[list[Entry]]:
        """All entries of the index."""
        start = len(self.entries)
        items = yield from read_list(self.scope, self.variable(INDEX), start)
        self.entries[start : start + len(items)] = [Entry(*item) for item in items]
        return self.entries.copy()

    def read(self, name: str, ranges: Iterable[tuple[int, int]]) -> Steps[dict[int, Any]]:
        """At least the items in these ranges, by position."""
        found: dict[int, Any] = {}
        for start, end in merge(ranges, _GAP_MAX):
            items = yield from read_list(self.scope, self.variable(name), start, end)
            if len(items) < end - start:
                raise Conflict(
                    f"list {self.variable(name)} of session {self.scope.id} lacks items",
                    hint="modify a thread's session only through the checkpointer",
                )
            found.update(enumerate(items, start))
        return found

    def read_records(self, positions: Iterable[int]) -> Steps[dict[int, Record]]:
        """At least these records, by position."""
        return self.read(RECORDS, ((position, position + 1) for position in positions))

    def add(self, name: str, texts: Sequence[str]) -> Steps[list[int]]:
        """Add items to a list of values. Returns their positions."""
        positions: list[int] = []
        variable = self.variable(name)
        for batch in batches(texts, map(len, texts), REQUEST_BYTES):
            changed: Mapping[str, pb.Changed] = yield self.commit().extend(variable, batch).call()
            positions.extend(range(changed[variable].length - len(batch), changed[variable].length))
        return positions

    def add_records(self, records: Sequence[tuple[Entry, Record]]) -> Steps[None]:
        """Add records, each together with its entry."""
        for batch in batches(records, (len(json.dumps(record)) for record in records), REQUEST_BYTES):
            commit = self.commit().extend(self.variable(INDEX), (list(entry) for entry, _ in batch))
            yield commit.extend(self.variable(RECORDS), (record for _, record in batch)).call()

    def commit(self) -> Commit:
        """A commit that is refused if these lists are no longer in use."""
        return Commit(self.scope, *self.conditions)
