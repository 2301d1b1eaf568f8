"""Writes and reads the records of checkpoints, and of the writes of tasks."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import (
    WRITES_IDX_MAP,
    Checkpoint,
    CheckpointMetadata,
    CheckpointTuple,
    writes_sort_key,
)
from langgraph.checkpoint.serde.base import SerializerProtocol

from snakepit._scope import Steps
from snakepit.integrations._checkpoints import values
from snakepit.integrations._checkpoints.lists import Entry, Lists, Place, Record
from snakepit.integrations._checkpoints.values import Form, Parts, Writer

# The id of a checkpoint, and its namespace.
Key = tuple[str, str]


def to_config(thread_id: str, namespace: str, checkpoint_id: str) -> RunnableConfig:
    """The config that names a checkpoint."""
    return {
        "configurable": {"thread_id": thread_id, "checkpoint_ns": namespace, "checkpoint_id": checkpoint_id}
    }


def put_checkpoint(
    lists: Lists,
    serde: SerializerProtocol,
    checkpoint: Checkpoint,
    metadata: CheckpointMetadata,
    *,
    namespace: str,
    parent_id: str | None,
) -> Steps[None]:
    """Store a checkpoint. Its record comes last, so that readers never see a part of it."""
    writer = Writer(lists, serde)
    forms = {}
    for channel, value in checkpoint["channel_values"].items():
        forms[channel] = yield from writer.store(channel, value, is_state=True)
    rest = {name: value for name, value in checkpoint.items() if name not in ("channel_values", "id")}
    record = {"parent": parent_id, "header": values.dumps(serde, [rest, metadata]), "values": forms}
    entry = Entry(namespace, checkpoint["id"], str(metadata.get("run_id") or ""))
    yield from lists.add_records([(entry, record)])


def put_writes(
    lists: Lists,
    serde: SerializerProtocol,
    writes: Sequence[tuple[str, Any]],
    *,
    entry: Entry,
    task_id: str,
    task_path: str,
) -> Steps[None]:
    """Store the writes of a task. They can arrive before their checkpoint."""
    writer = Writer(lists, serde)
    stored = []
    for number, (channel, value) in enumerate(writes):
        form = yield from writer.store(channel, value, is_state=False)
        stored.append([WRITES_IDX_MAP.get(channel, number), channel, form])
    yield from lists.add_records([(entry, {"task": task_id, "path": task_path, "writes": stored})])


def forms_of(records: Iterable[Record]) -> list[Form]:
    """The values of records of both kinds."""
    forms: list[Form] = []
    for record in records:
        forms += record["values"].values() if "values" in record else (write[2] for write in record["writes"])
    return forms


def positions_of_checkpoints(entries: Iterable[Entry]) -> dict[Key, int]:
    """Where the record of each checkpoint is. If one was stored twice, the later record counts."""
    return {entry.key: position for position, entry in enumerate(entries) if entry.run_id is not None}


@dataclass(frozen=True, slots=True)
class Query:
    """The checkpoints to read. None matches all."""

    namespace: str | None = None
    checkpoint_id: str | None = None
    before: Key | None = None
    metadata: Mapping[str, Any] | None = None

    def matches(self, key: Key) -> bool:
        """Whether a checkpoint can match, whatever its metadata is."""
        checkpoint_id, namespace = key
        return (
            self.namespace in (None, namespace)
            and self.checkpoint_id in (None, checkpoint_id)
            and (self.before is None or key < self.before)
        )


@dataclass(frozen=True, slots=True)
class Found:
    """Checkpoints that were read, the newest first. With `next_before`, a query continues after them."""

    checkpoints: dict[Key, Record]
    writes: dict[Key, list[Record]]
    parts: Parts
    next_before: Key | None

    def load(
        self, key: Key, thread_id: str, serde: SerializerProtocol, places: dict[bytes, list[Place]] | None
    ) -> CheckpointTuple:
        """Deserialize one of the checkpoints. See `values.load` for `places`."""
        (checkpoint_id, namespace), record = key, self.checkpoints[key]
        checkpoint, metadata = values.loads(serde, record["header"])
        checkpoint["id"] = checkpoint_id
        checkpoint["channel_values"] = {
            channel: values.load(form, self.parts, serde, places)
            for channel, form in record["values"].items()
        }
        return CheckpointTuple(
            config=to_config(thread_id, namespace, checkpoint_id),
            checkpoint=checkpoint,
            metadata=metadata,
            parent_config=to_config(thread_id, namespace, record["parent"]) if record["parent"] else None,
            pending_writes=[
                (task_id, channel, values.load(form, self.parts, serde, None))
                for task_id, channel, form in _valid_writes(self.writes[key])
            ],
        )


def find(lists: Lists, serde: SerializerProtocol, query: Query, count: int) -> Steps[Found]:
    """Read the newest `count` checkpoints that can match, and keep those whose metadata matches too."""
    entries = yield from lists.read_index()
    positions = positions_of_checkpoints(entries)
    candidates = sorted(filter(query.matches, positions), reverse=True)
    keys = candidates[:count]
    wanted = set(keys)
    write_positions = defaultdict(list)
    for position, entry in enumerate(entries):
        if entry.run_id is None and entry.key in wanted:
            write_positions[entry.key].append(position)
    records = yield from lists.read_records(
        position for key in keys for position in (positions[key], *write_positions[key])
    )
    checkpoints = {
        key: records[positions[key]] for key in keys if _has(records[positions[key]], query.metadata, serde)
    }
    writes = {key: [records[position] for position in write_positions[key]] for key in checkpoints}
    needed = [*checkpoints.values(), *(record for group in writes.values() for record in group)]
    parts = yield from values.read_parts(lists, forms_of(needed))
    return Found(checkpoints, writes, parts, keys[-1] if len(candidates) > count else None)


def _has(record: Record, expected: Mapping[str, Any] | None, serde: SerializerProtocol) -> bool:
    if not expected:
        return True
    _, metadata = values.loads(serde, record["header"])
    return all(metadata.get(name) == value for name, value in expected.items())


def _valid_writes(records: Iterable[Record]) -> list[tuple[str, str, Form]]:
    """A repeated write changes nothing, except for errors and interrupts, whose numbers are negative."""
    writes = {}
    for record in records:
        task_id = record["task"]
        for number, channel, form in record["writes"]:
            if number < 0 or (task_id, number) not in writes:
                order = writes_sort_key(record["path"], task_id, number)
                writes[task_id, number] = order, (task_id, channel, form)
    return [write for _, write in sorted(writes.values(), key=lambda pair: pair[0])]
