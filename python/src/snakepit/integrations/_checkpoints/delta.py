"""Reads what a `DeltaChannel` consists of: its last stored value, and the writes of all later ancestors."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from snakepit._client._scope import Steps
from snakepit.integrations._checkpoints import records, values
from snakepit.integrations._checkpoints.lists import Lists, Record
from snakepit.integrations._checkpoints.records import Key, Query
from snakepit.integrations._checkpoints.serializer import Serializer
from snakepit.integrations._checkpoints.values import Form

if TYPE_CHECKING:
    from langgraph.checkpoint.base import DeltaChannelHistory

# The number of checkpoints in the first read. Each further read has four times as many.
_FIRST_PAGE: Final = 64


def history(
    lists: Lists, serializer: Serializer, query: Query, channels: Sequence[str]
) -> Steps[dict[str, DeltaChannelHistory]]:
    """The history of each channel before the newest checkpoint that matches."""
    seeds: dict[str, Form] = {}
    # The newest first.
    writes: dict[str, list[tuple[str, Form]]] = {channel: [] for channel in channels}
    entries = yield from lists.read_index()
    positions = records.positions_of_checkpoints(entries)
    write_positions = records.positions_of_writes(entries)
    key = target = max(filter(query.matches, positions), default=None)
    found: dict[int, Record] = {}
    visited: set[Key] = set()
    page = _FIRST_PAGE
    while key is not None and key in positions and key not in visited and len(seeds) < len(writes):
        visited.add(key)
        if any(position not in found for position in (positions[key], *write_positions[key])):
            # The index has no parents, but most ancestors are the checkpoints just before.
            earlier = Query(query.namespace, newest=key)
            keys = sorted(filter(earlier.matches, positions), reverse=True)[:page]
            wanted = (position for each in keys for position in (positions[each], *write_positions[each]))
            found |= yield from lists.read_records(wanted)
            page *= 4
        record = found[positions[key]]
        if key != target:
            valid = records.valid_writes(found[position] for position in write_positions[key])
            for task_id, channel, form in reversed(valid):
                if channel in writes and channel not in seeds:
                    writes[channel].append((task_id, form))
            seeds = {name: form for name, form in record["values"].items() if name in writes} | seeds
        key = (record["parent"], key[1]) if record["parent"] else None
    forms = [*seeds.values(), *(form for group in writes.values() for _, form in group)]
    parts = yield from values.read_parts(lists, forms)
    result: dict[str, DeltaChannelHistory] = {}
    for channel, group in writes.items():
        loaded = [(task_id, channel, values.load(form, parts, serializer)) for task_id, form in group]
        result[channel] = {"writes": loaded[::-1]}
        if channel in seeds:
            result[channel]["seed"] = values.load(seeds[channel], parts, serializer)
    return result
