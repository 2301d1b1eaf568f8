"""Changes of variables: entries of a history, and updates of a watch."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from operator import attrgetter
from typing import Any, Final, cast

from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._stored_paths import keep_stored_path
from snakepit._values._codec import Codec
from snakepit._values._literals import UpdateKind, VersionKind
from snakepit._values._variable import Dependency, Variable, decode_dependencies, decode_variable, to_datetime


@dataclass(frozen=True, slots=True)
class Cause:
    """Who made a change, and in which call. Fields that aren't known are empty or 0.

    `principal` is the name that the caller supplied. It is authenticated only if `principal_verified` is set.
    `code` identifies the code of the worker, and `tool_version` is the version that it declares for the tool.
    """

    principal: str = ""
    principal_verified: bool = False
    request_id: str = ""
    call_id: str = ""
    tool: str = ""
    worker: str = ""
    node: int = 0
    code: str = ""
    tool_version: str = ""


# Reads the fields of a `ChangeCause` message in that order.
_CAUSE_FIELDS: Final = attrgetter(*Cause.__annotations__)


@dataclass(frozen=True, slots=True)
class Version:
    """An entry in a variable's history.

    `kind` is `value_change`, `rollback`, `registered` or `list_change`. `rolled_back_to` is the version that
    a rollback restored, and otherwise 0. `metadata` is the metadata that this change added.

    A `list_change` is a delta, applied in this order: `removed` items were removed from the end of the list,
    the items in `value` were appended, and `dropped` items were removed from the start. `length` is the
    resulting length.
    """

    version: int
    value: Any
    time: datetime
    who: str
    cause: Cause
    kind: VersionKind
    metadata: Mapping[str, str]
    rolled_back_to: int
    position: int
    removed: int = 0
    dropped: int = 0
    length: int = 0


@dataclass(frozen=True, slots=True)
class Update:
    """A change to a watched variable.

    For the kinds `initial_value`, `value_change`, `rollback`, `registered` and `constraint_change`, `value`
    is the value after the change. For `deleted`, `access_change`, `dependency_change`, `optimization_started`
    and `optimization_stopped`, it is None. After a list operation such as `append`, `value` is the whole list
    at the time the update was sent.

    The kind `job` occurs only in a watch with ``jobs=True``. Then `job` is the job's `JobStatus`, `name` and
    `id` are the job's, and `variable` is empty.

    Three more kinds occur only in a watch with ``drafts=True``:

    - `list_change` reports a list operation, and has no `value`. First `removed` items were removed from the
      end, then the items in `appended` were added, and then `dropped` items were removed from the start.
    - `draft` has what a step has emitted to the list `name`. `value` is a dict with the part's `id` and
      `step`, the `text` that continues its draft, and perhaps `data` that replaces the earlier data. A list
      item with that `id` replaces the draft.
    - `discard` withdraws the draft with this `id`.

    To resume after this update, start a watch with ``after=position``. Drafts and discards have no position.
    """

    kind: UpdateKind
    name: str
    id: str
    value: Any
    version: int
    position: int
    time: datetime
    variable: Variable
    source: str
    metadata: Mapping[str, str]
    dependents: tuple[Dependency, ...]
    cause: Cause
    raft_index: int
    job: Any = None
    appended: Sequence[Any] = ()
    removed: int = 0
    dropped: int = 0


def decode_version(entry: pb.VariableHistoryEntry, codec: Codec) -> Version:
    """Decode an entry of a history. Raises Invalid if its value cannot be read."""
    step = entry.list_step
    return Version(
        version=entry.version,
        value=codec.decode(entry.value, entry.binary_value or None),
        time=to_datetime(entry.timestamp),
        who=entry.changed_by,
        cause=Cause(*_CAUSE_FIELDS(entry.cause)),
        kind=cast(VersionKind, entry.update_type),
        metadata=dict(entry.metadata),
        rolled_back_to=entry.rolled_back_to,
        position=entry.position,
        removed=step.removed,
        dropped=step.dropped,
        length=step.length,
    )


def decode_update(update: pb.VariableUpdate, codec: Codec) -> Update:
    """Decode an update of a watch. Raises Invalid if its value cannot be read."""
    variable = decode_variable(update.variable, codec)
    return Update(
        kind=cast(UpdateKind, update.update_type),
        name=variable.name,
        id=update.variable_id or variable.id,
        value=variable.value,
        version=variable.version,
        position=update.position,
        time=to_datetime(update.timestamp),
        variable=variable,
        source=update.update_source,
        metadata=dict(update.update_metadata),
        dependents=decode_dependencies(update.dependents),
        cause=Cause(*_CAUSE_FIELDS(update.cause)),
        raft_index=update.raft_index,
    )


keep_stored_path(__name__)
