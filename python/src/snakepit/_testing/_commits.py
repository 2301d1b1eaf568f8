"""A session in memory, and its commits: all changes of one request, or none. Also reads of lists."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime

from google.protobuf.any_pb2 import Any as Encoded

from snakepit import errors
from snakepit._proto import session_v1_pb2 as sessions
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._testing import _access
from snakepit._testing._types import Value, convert_for
from snakepit._values import _encoding
from snakepit._values._codec import type_name

# Number of items in a part of a list, unless the request names one.
_PAGE_SIZE = 1000


@dataclass
class Stored:
    """A session with its variables."""

    request: pb.InitializeSessionRequest
    created_at: datetime
    # The positions in the event log, which all sessions share.
    positions: Iterator[int]
    variables: dict[str, pb.Variable] = field(default_factory=dict)
    history: dict[str, list[pb.VariableHistoryEntry]] = field(default_factory=dict)
    # The new items and the other effects of the versions that changed the end of a list, by position.
    list_steps: dict[int, tuple[Encoded, pb.ListStep]] = field(default_factory=dict)
    revision: int = 1
    # When it was last used, by the monotonic clock.
    used_s: float = field(default_factory=time.monotonic)

    def put(self, name: str, value: Value, cause: pb.ChangeCause) -> pb.Variable:
        """Set a variable. If it does not exist, create one that takes values of all types."""
        variable = self.variables.get(name)
        if variable is None:
            variable = pb.Variable(name=name, free_type=True)
            self.store(variable, value, cause, {}, kind="registered")
        else:
            self.store(variable, convert_for(variable, value), cause, {})
        return variable

    def delete(self, name: str) -> None:
        """Delete a variable. Raises VariableNotFoundError if it does not exist."""
        if self.variables.pop(name, None) is None:
            raise errors.VariableNotFoundError(f"Variable not found: {name}")
        self.revision += 1

    def store(
        self,
        variable: pb.Variable,
        value: Value,
        cause: pb.ChangeCause,
        metadata: Mapping[str, str],
        *,
        kind: str = "value_change",
        rolled_back_to: int = 0,
    ) -> None:
        """Add a version to a variable. A new one gets its id, and becomes part of the session."""
        position = next(self.positions)
        self.revision += 1
        variable.last_updated_at.GetCurrentTime()
        if not variable.id:
            variable.id = f"var_{variable.name}_{position}"
            variable.created_at.CopyFrom(variable.last_updated_at)
            self.variables[variable.name] = variable
        variable.value.CopyFrom(value[0])
        variable.binary_value = value[1]
        if variable.free_type:
            variable.type = type_name(value[0])
        variable.version += 1
        variable.metadata.update(metadata)
        self.history.setdefault(variable.id, []).append(
            pb.VariableHistoryEntry(
                version=variable.version,
                value=value[0],
                binary_value=value[1],
                timestamp=variable.last_updated_at,
                changed_by=cause.principal,
                cause=cause,
                update_type=kind,
                metadata=metadata,
                rolled_back_to=rolled_back_to,
                position=position,
            )
        )


def state_of(session: Stored) -> pb.SessionState:
    """Identifies the values of a session. Its revision changes with each of them."""
    return pb.SessionState(
        created_ms=int(session.created_at.timestamp() * 1000),
        variables=len(session.variables),
        updates=session.revision,
    )


def commit(
    session: Stored, request: sessions.CommitRequest, cause: pb.ChangeCause
) -> sessions.CommitResponse:
    """Make all changes, or raise the error of the first one that is refused."""
    _require_unchanged(session, request)
    before, history, revision = session.variables, session.history, session.revision
    # An assignment fails before it changes anything, so it needs no copy of the whole session.
    if [change.WhichOneof("change") for change in request.changes] != ["set"]:
        before = {name: pb.Variable.FromString(it.SerializeToString()) for name, it in before.items()}
        history = {key: list(entries) for key, entries in history.items()}
    response = sessions.CommitResponse()
    try:
        for change in request.changes:
            with _at_line(change.written_at):
                if change.name in session.variables:
                    _access.require(session.variables[change.name], "write", cause)
                if change.WhichOneof("change") == "delete":
                    session.delete(change.name)
                    response.changed.pop(change.name, None)
                else:
                    response.changed[change.name].CopyFrom(_apply(session, change, cause))
    except errors.SnakepitError:
        session.variables, session.history, session.revision = before, history, revision
        raise
    return response


@contextlib.contextmanager
def _at_line(line: str) -> Iterator[None]:
    """Name the line that made a change in the error that refuses it."""
    try:
        yield
    except errors.SnakepitError as error:
        raise type(error)(f"{line}: {error.message}" if line else error.message, hint=error.hint) from None


def _require_unchanged(session: Stored, request: sessions.CommitRequest) -> None:
    if request.state.created_ms not in (0, state_of(session).created_ms):
        raise errors.SessionNotFoundError(f"Session not found: {request.session_id}")
    for seen in request.seen:
        variable = session.variables.get(seen.name)
        current = (variable.id, variable.version) if variable is not None else ("", 0)
        if current != (seen.variable_id, seen.version):
            raise errors.Conflict(f"variable {seen.name} has changed since it was read")
    if request.whole and request.state != state_of(session):
        raise errors.Conflict(f"session {request.session_id} has changed since it was read")


def _apply(session: Stored, change: sessions.Change, cause: pb.ChangeCause) -> sessions.Changed:
    changed = sessions.Changed()
    variable = session.variables.get(change.name)
    value: Value = (change.set, change.binary)
    if change.HasField("add"):
        current = 0 if variable is None else _encoding.decode(variable.value)
        if isinstance(current, bool) or not isinstance(current, (int, float)):
            raise errors.Invalid(f"variable {change.name} is not a number")
        value = (_encoding.encode(current + _encoding.decode(change.add))[0], b"")
        if variable is None or _access.allows(variable, "read", cause):
            changed.sum.CopyFrom(value[0])
    elif not change.HasField("set"):
        return _change_list(session, change, cause)
    stored = session.put(change.name, value, cause)
    changed.variable_id, changed.version = stored.id, stored.version
    return changed


def _change_list(session: Stored, change: sessions.Change, cause: pb.ChangeCause) -> sessions.Changed:
    is_trimmed = change.HasField("trimmed_list")
    wanted = change.trimmed_list.list if is_trimmed else change.list
    variable = session.variables.get(change.name)
    if variable is not None and wanted.return_removed:
        _access.require(variable, "read", cause)
    items = [] if variable is None else _encoding.decode(variable.value, variable.binary_value or None)
    if not isinstance(items, list):
        raise errors.Invalid(f"variable {change.name} is not a list")
    if wanted.HasField("expected_length") and wanted.expected_length != len(items):
        raise errors.Conflict(f"the list {change.name} has {len(items)} items, not {wanted.expected_length}")
    kept = max(0, len(items) - wanted.remove_last)
    added = [_encoding.decode(item) for item in wanted.items]
    dropped = max(0, kept + len(added) - change.trimmed_list.keep_last) if is_trimmed else 0
    step = pb.ListStep(removed=len(items) - kept, dropped=dropped, length=kept + len(added) - dropped)
    changed = sessions.Changed(length=step.length)
    if wanted.return_removed:
        changed.removed.extend(map(_encoding.encode_item, items[kept:]))
    if added or step.removed or dropped:
        value = _encoding.encode([*items[:kept], *added][dropped:])[0]
        stored = session.put(change.name, (value, b""), cause)
        session.list_steps[session.history[stored.id][-1].position] = (_encoding.encode(added)[0], step)
        changed.variable_id, changed.version = stored.id, stored.version
    return changed


def shown_version(session: Stored, entry: pb.VariableHistoryEntry) -> pb.VariableHistoryEntry:
    """An entry of a history as nodes send it. After a change of a list's end, it has only the new items."""
    if entry.position not in session.list_steps:
        return entry
    added, step = session.list_steps[entry.position]
    shown = pb.VariableHistoryEntry.FromString(entry.SerializeToString())
    shown.update_type = "list_change"
    shown.value.CopyFrom(added)
    shown.list_step.CopyFrom(step)
    return shown


def read_list(variable: pb.Variable, request: sessions.ReadListRequest) -> sessions.ReadListResponse:
    """A part of a list."""
    items = _encoding.decode(variable.value)
    if not isinstance(items, list):
        raise errors.Invalid(f"variable {variable.name} is not a list")
    first: int = getattr(request, "from")
    part = (items[::-1] if request.newest_first else items)[first : first + (request.limit or _PAGE_SIZE)]
    return sessions.ReadListResponse(
        items=map(_encoding.encode_item, part),
        length=len(items),
        version=variable.version,
        variable_id=variable.id,
    )
