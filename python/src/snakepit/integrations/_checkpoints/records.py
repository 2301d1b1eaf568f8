"""Writes and reads the records of checkpoints, and of the writes of tasks."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import (
    WRITES_IDX_MAP,
    Checkpoint,
    CheckpointMetadata,
    CheckpointTuple,
)

from snakepit._client._scope import Steps
from snakepit.integrations._checkpoints import values
from snakepit.integrations._checkpoints.lists import Entry, Lists, Place, Record
from snakepit.integrations._checkpoints.pieces import Divided, divide
from snakepit.integrations._checkpoints.serializer import Serializer
from snakepit.integrations._checkpoints.values import Form, Parts, Writer

# The id of a checkpoint, and its namespace.
Key = tuple[str, str]


def to_config(thread_id: str, namespace: str, checkpoint_id: str) -> RunnableConfig:
    """The config that names a checkpoint."""
    return {
        "configurable": {"thread_id": thread_id, "checkpoint_ns": namespace, "checkpoint_id": checkpoint_id}
    }


def prepare_checkpoint(
    serializer: Serializer,
    checkpoint: Checkpoint,
    metadata: CheckpointMetadata,
    *,
    namespace: str,
    parent_id: str | None,
) -> Callable[[Lists], Steps[None]]:
    """Serialize a checkpoint now, before the next step can change its values. The result stores it."""
    divided = {name: divide(serializer, name, value) for name, value in checkpoint["channel_values"].items()}
    rest = {name: value for name, value in checkpoint.items() if name not in ("channel_values", "id")}
    header = serializer.to_plain([rest, metadata])
    entry = Entry(namespace, checkpoint["id"], str(metadata.get("run_id") or ""))

    def put(lists: Lists) -> Steps[None]:
        writer = Writer(lists, serializer)
        forms = {}
        for channel, value in divided.items():
            forms[channel] = yield from writer.store(channel, value, is_state=True)
        record = {"parent": parent_id, "header": (yield from writer.store_header(header)), "values": forms}
        # The record comes last, so that readers never see a part of the checkpoint.
        yield from lists.add_records(
            [(entry, record | {"proofs": writer.proofs} if writer.proofs else record)]
        )

    return put


def prepare_writes(
    serializer: Serializer, writes: Sequence[tuple[str, Any]], *, entry: Entry, task_id: str, task_path: str
) -> Callable[[Lists], Steps[None]]:
    """Serialize the writes of a task now. The result stores them, also before their checkpoint."""
    divided: list[tuple[str, Divided]] = [(name, divide(serializer, name, value)) for name, value in writes]

    def put(lists: Lists) -> Steps[None]:
        writer = Writer(lists, serializer)
        stored = []
        for number, (channel, value) in enumerate(divided):
            form = yield from writer.store(channel, value, is_state=False)
            stored.append([WRITES_IDX_MAP.get(channel, number), channel, form])
        yield from lists.add_records([(entry, {"task": task_id, "path": task_path, "writes": stored})])

    return put


def forms_of(records: Iterable[Record]) -> list[Form]:
    """The values of records of both kinds, and large headers."""
    forms: list[Form] = []
    for record in records:
        forms += record["values"].values() if "values" in record else (write[2] for write in record["writes"])
        if isinstance(record.get("header"), dict):
            forms.append(record["header"])
    return forms


def read_header(lists: Lists, serializer: Serializer, record: Record) -> Steps[Any]:
    """The checkpoint without its values, and its metadata."""
    header = record["header"]
    parts = {} if isinstance(header, str) else (yield from values.read_parts(lists, [header]))
    return _load_header(record, parts, serializer)


def _load_header(record: Record, parts: Parts, serializer: Serializer) -> Any:
    header = record["header"]
    return serializer.loads(header) if isinstance(header, str) else values.load(header, parts, serializer)


def positions_of_writes(entries: Iterable[Entry]) -> defaultdict[Key, list[int]]:
    """Where the writes of the tasks of each checkpoint are."""
    positions = defaultdict(list)
    for position, entry in enumerate(entries):
        if entry.run_id is None:
            positions[entry.key].append(position)
    return positions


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
    newest: Key | None = None

    def matches(self, key: Key) -> bool:
        """Whether a checkpoint can match, whatever its metadata is."""
        checkpoint_id, namespace = key
        return (
            self.namespace in (None, namespace)
            and self.checkpoint_id in (None, checkpoint_id)
            and (self.before is None or key < self.before)
            and (self.newest is None or key <= self.newest)
        )


@dataclass(frozen=True, slots=True)
class Found:
    """Checkpoints that were read, the newest first. `next_key` is the one after them that can match."""

    checkpoints: dict[Key, Record]
    writes: dict[Key, list[Record]]
    parts: Parts
    next_key: Key | None

    def load(
        self, key: Key, thread_id: str, serializer: Serializer, places: dict[bytes, list[Place]] | None
    ) -> CheckpointTuple:
        """Deserialize one of the checkpoints. See `values.load_and_remember` for `places`."""
        (checkpoint_id, namespace), record = key, self.checkpoints[key]
        checkpoint, metadata = _load_header(record, self.parts, serializer)
        proofs = record.get("proofs", {})
        checkpoint["id"] = checkpoint_id
        checkpoint["channel_values"] = {
            channel: values.load(form, self.parts, serializer)
            if places is None
            else values.load_and_remember(form, self.parts, serializer, places, proofs.get(channel))
            for channel, form in record["values"].items()
        }
        return CheckpointTuple(
            config=to_config(thread_id, namespace, checkpoint_id),
            checkpoint=checkpoint,
            metadata=metadata,
            parent_config=to_config(thread_id, namespace, record["parent"]) if record["parent"] else None,
            pending_writes=[
                (task_id, channel, values.load(form, self.parts, serializer))
                for task_id, channel, form in valid_writes(self.writes[key])
            ],
        )


def find(
    lists: Lists, serializer: Serializer, query: Query, count: int, oldest: Key | None = None
) -> Steps[Found]:
    """Read the newest `count` checkpoints that can match, and keep those whose metadata matches too.

    Those before `oldest` are left for the next page.
    """
    entries = yield from lists.read_index()
    positions, write_positions = positions_of_checkpoints(entries), positions_of_writes(entries)
    candidates = sorted(filter(query.matches, positions), reverse=True)
    keys = [key for key in candidates[:count] if oldest is None or key >= oldest]
    records = yield from lists.read_records(
        position for key in keys for position in (positions[key], *write_positions[key])
    )
    checkpoints = {}
    for key in keys:
        if (yield from _has(lists, serializer, records[positions[key]], query.metadata)):
            checkpoints[key] = records[positions[key]]
    writes = {key: [records[position] for position in write_positions[key]] for key in checkpoints}
    needed = [*checkpoints.values(), *(record for group in writes.values() for record in group)]
    parts = yield from values.read_parts(lists, forms_of(needed))
    return Found(checkpoints, writes, parts, candidates[len(keys)] if len(candidates) > len(keys) else None)


def _has(
    lists: Lists, serializer: Serializer, record: Record, expected: Mapping[str, Any] | None
) -> Steps[bool]:
    if not expected:
        return True
    _, metadata = yield from read_header(lists, serializer, record)
    return all(metadata.get(name) == value for name, value in expected.items())


def valid_writes(records: Iterable[Record]) -> list[tuple[str, str, Form]]:
    """A repeated write changes nothing, except for errors and interrupts, whose numbers are negative."""
    writes = {}
    for record in records:
        task_id = record["task"]
        for number, channel, form in record["writes"]:
            if number < 0 or (task_id, number) not in writes:
                # The order in which LangGraph applies them.
                order = record["path"], task_id, number
                writes[task_id, number] = order, (task_id, channel, form)
    return [write for _, write in sorted(writes.values(), key=lambda pair: pair[0])]
