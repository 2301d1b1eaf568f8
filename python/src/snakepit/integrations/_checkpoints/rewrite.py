"""Removes and copies checkpoints. Readers see the thread either as it was before, or as it is afterwards."""

from __future__ import annotations

import copy
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from snakepit._client._scope import Steps
from snakepit._proto import session_v1_pb2 as pb
from snakepit.integrations._checkpoints import values
from snakepit.integrations._checkpoints.lists import (
    INDEX,
    RECORDS,
    SIDE,
    VALUE_LISTS,
    Entry,
    Lists,
    Record,
    merge,
)
from snakepit.integrations._checkpoints.records import Key, forms_of, positions_of_checkpoints, read_header
from snakepit.integrations._checkpoints.serializer import Serializer
from snakepit.integrations._storage import seen

# A rewrite changes this variable first, which stops an earlier rewrite that still fills the other side.
_REWRITE: Final = "rewrite"


class Content(NamedTuple):
    """Records, and the values to which they refer."""

    records: list[tuple[Entry, Record]]
    parts: values.Parts


def has_runs(lists: Lists, run_ids: Collection[str]) -> Steps[bool]:
    """Whether one of these runs has a checkpoint."""
    entries = yield from lists.read_index()
    return any(entry.run_id in run_ids for entry in entries)


def remove_runs(lists: Lists, run_ids: Collection[str]) -> Steps[None]:
    """Remove the checkpoints of these runs, and their writes."""
    entries = yield from lists.read_index()
    yield from _remove(lists, entries, {entry.key for entry in entries if entry.run_id in run_ids})


def keep_latest(lists: Lists, serializer: Serializer) -> Steps[None]:
    """Remove all checkpoints but the newest one of each namespace, and those that it needs."""
    entries = yield from lists.read_index()
    positions = positions_of_checkpoints(entries)
    latest = {key[1]: key for key in sorted(positions)}
    records = yield from lists.read_records(positions[key] for key in latest.values())
    kept = set(latest.values())
    for namespace, key in latest.items():
        record = records[positions[key]]
        checkpoint, metadata = yield from read_header(lists, serializer, record)
        # A DeltaChannel consists of the writes of all ancestors since the last one that has its value.
        channels = set(metadata.get("counters_since_delta_snapshot") or ()) & set(
            checkpoint["channel_versions"]
        )
        while (channels := channels - set(record["values"])) and (record["parent"], namespace) in positions:
            parent = record["parent"], namespace
            if parent in kept:
                break
            kept.add(parent)
            record = (yield from lists.read_records([positions[parent]]))[positions[parent]]
    yield from _remove(lists, entries, set(positions) - kept)


def read_all(lists: Lists) -> Steps[Content]:
    """All records of a thread, with their values."""
    return (yield from _read(lists, dict(enumerate((yield from lists.read_index())))))


def add(lists: Lists, added: Content) -> Steps[None]:
    """Add the records of another thread."""
    own = yield from read_all(lists)
    yield from _replace(lists, len(own.records), own, added)


def _remove(lists: Lists, entries: list[Entry], removed: Collection[Key]) -> Steps[None]:
    if removed:
        kept = {position: entry for position, entry in enumerate(entries) if entry.key not in removed}
        yield from _replace(lists, len(entries), (yield from _read(lists, kept)))


def _read(lists: Lists, entries: Mapping[int, Entry]) -> Steps[Content]:
    found = yield from lists.read_records(entries)
    records = [(entry, found[position]) for position, entry in entries.items()]
    return Content(records, (yield from values.read_parts(lists, forms_of(record for _, record in records))))


def _replace(lists: Lists, length: int, *contents: Content) -> Steps[None]:
    other = yield from _begin(lists)
    for content in contents:
        yield from _write(other, content)
    yield from _finish(lists, other, length)


def _begin(lists: Lists) -> Steps[Lists]:
    """Reserve the other side, and remove what an interrupted rewrite has left there."""
    side = "b" if lists.side == "a" else "a"
    commit = lists.commit().set(_REWRITE, side)
    for name in (INDEX, RECORDS, *VALUE_LISTS):
        commit.clear(f"{side}/{name}")
    changed: Mapping[str, pb.Changed] = yield commit.call()
    return Lists(lists.scope, side, (*lists.conditions, seen(_REWRITE, changed[_REWRITE])))


def _finish(lists: Lists, other: Lists, length: int) -> Steps[None]:
    """Change the side. Raises Conflict if a record was added meanwhile, because it would be lost."""
    commit = other.commit().set(SIDE, other.side).clear(lists.variable(INDEX), expected_length=length)
    for name in (RECORDS, *VALUE_LISTS):
        commit.clear(lists.variable(name))
    yield commit.call()


def _write(lists: Lists, content: Content) -> Steps[None]:
    """Write the values that the records need, and then the records with the new positions."""
    records = copy.deepcopy(content.records)
    forms = forms_of(record for _, record in records)
    moved: dict[str, dict[int, int]] = {}
    for name, ranges in values.ranges_by_list(forms).items():
        old = [position for start, end in merge(ranges) for position in range(start, end)]
        new = yield from lists.add(name, [content.parts[name][position] for position in old])
        moved[name] = dict(zip(old, new, strict=True))
    for segment in values.references(forms):
        name, start, end = segment
        # Nobody else writes to this side, so successive items stay successive.
        segment[1:] = moved[name][start], moved[name][end - 1] + 1
    yield from lists.add_records(records)
