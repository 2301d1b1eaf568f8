"""Makes a tool's assignment conditional on the version that it has just read, so `+=` loses no update.

After a step, call, submit or wait, the tool may have caused the change itself, or expect one. So all of those
make it forget its reads, and a write forgets the read of its variable. The exception is an update by a
concurrent task or thread of the same call: the others keep their own reads, which it has outdated.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterable
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Final

from snakepit._proto.session_v1_pb2 import CommitRequest, Seen
from snakepit._proto.snakepit_bridge_pb2 import Variable
from snakepit._running import Running, current
from snakepit.errors import Conflict

# These methods change no variable, and wait for no other writer.
_UNRELATED: Final = frozenset(
    (
        *("GetVariable", "GetVariables", "GetVariableHistory", "ListVariables", "ReadList"),
        *("GetSession", "Heartbeat", "InitializeSession", "ListSessions", "ExportSession", "ExportParts"),
        *("GetProgram", "ListPrograms", "PutProgram", "DeleteProgram", "ListTools", "Ping", "Status"),
    )
)


@dataclass(frozen=True, eq=False, slots=True)
class _Reader:
    """A task or thread that has read a variable. A thread can lack the context of its call."""

    owner_id: int
    has_context: bool


_WHOLE_CALL: Final = _Reader(0, has_context=True)
# The readers that the calling code acts for: those that have started its task or thread, and then itself.
_lineage: Final[ContextVar[tuple[_Reader, ...]]] = ContextVar("snakepit_readers", default=(_WHOLE_CALL,))


def note_read(owner: Running | None, session_id: str, name: str, variable: Variable | None) -> None:
    """Remember the version that the running tool has read. None stands for a missing variable.

    `owner` is the call that the session was given to. It stands in for a thread's missing context.
    """
    call = current.get() or owner
    # A conflict in a step would fail it after its side effect.
    if call is None or call.is_in_step or not (call.job is None or call.job.safe_defaults):
        return
    if _lineage.get()[-1].owner_id != (owner_id := _owner_id()):
        _lineage.set((*_lineage.get(), _Reader(owner_id, has_context=current.get() is not None)))
    versions = call.reads.setdefault((session_id, name), {})
    version = ("", 0) if variable is None else (variable.id, variable.version)
    versions.update(dict.fromkeys(_own_readers(versions), version))


def precondition(owner: Running | None, session_id: str, name: str) -> Seen | None:
    """The version that an assignment requires, if it is conditional."""
    call = current.get() or owner
    versions = {} if call is None or call.is_in_step else call.reads.get((session_id, name), {})
    # Nothing ties a thread without the call's context to the reads of others.
    readers = _lineage.get() if current.get() is not None else _lineage.get()[1:]
    read = next(filter(None, map(versions.get, reversed(readers))), None)
    return None if read is None else Seen(name=name, variable_id=read[0], version=read[1])


def _owner_id() -> int:
    try:
        return id(asyncio.current_task())
    except RuntimeError:
        return threading.get_ident()


def _own_readers(readers: Iterable[_Reader]) -> list[_Reader]:
    """The readers that the calling code acts for. Without a context, any task may have started it."""
    starters = [] if current.get() is not None else [it for it in list(readers) if it.has_context]
    return [*starters, *_lineage.get()]


def note_request(call: Running | None, method: str, request: Any) -> None:
    """Forget the reads of a call that its request may outdate."""
    if call is None or not call.reads or method in _UNRELATED:
        return
    if isinstance(request, CommitRequest) and not request.submits:
        written = {change.name for change in request.changes}
    elif method in ("SetVariable", "DeleteVariable"):
        written = {request.variable_identifier}
    else:
        call.reads.clear()
        return
    for (session_id, name), versions in call.reads.copy().items():
        ids = (variable_id for variable_id, _ in versions.copy().values())
        if session_id != request.session_id or (name not in written and written.isdisjoint(ids)):
            continue
        if not any(reader in versions for reader in _lineage.get()[1:]):
            versions.clear()
        for reader in _own_readers(versions):
            versions.pop(reader, None)


def forget_reads() -> None:
    """Make the running tool's next assignments unconditional."""
    if (call := current.get()) is not None:
        call.reads.clear()


def conflict(name: str) -> Conflict:
    """The error for a failed assignment. It ends a job, because a retry would repeat the earlier effects."""
    error = Conflict(
        f"variable {name} was not assigned, because another writer has changed it since this tool read it",
        hint="use a transaction, add or setdefault; to overwrite the other value, use session.set",
    )
    vars(error)["retry"] = False
    return error
