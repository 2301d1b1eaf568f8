"""Makes a tool's assignment conditional on the version that it has just read, so `+=` loses no update.

After a step, call, submit or wait, the tool may have caused the change itself, or expect one. So all of those
make it forget its reads, and a write forgets the read of its variable.
"""

from __future__ import annotations

from typing import Any, Final

from snakepit._proto.session_v1_pb2 import CommitRequest, Seen
from snakepit._proto.snakepit_bridge_pb2 import Variable
from snakepit._running import Running, current, has_safe_defaults
from snakepit.errors import Conflict

# These methods change no variable, and wait for no other writer.
_UNRELATED: Final = frozenset(
    (
        *("GetVariable", "GetVariables", "GetVariableHistory", "ListVariables", "ReadList"),
        *("GetSession", "Heartbeat", "InitializeSession", "ListSessions", "ExportSession", "ExportParts"),
        *("GetProgram", "ListPrograms", "PutProgram", "DeleteProgram", "ListTools", "Ping", "Status"),
    )
)


def note_read(session_id: str, name: str, variable: Variable | None) -> None:
    """Remember the version that the running tool has read. None stands for a missing variable."""
    call = current.get()
    # A conflict in a step would fail it after its side effect.
    if call is not None and not call.is_in_step and has_safe_defaults():
        call.reads[session_id, name] = ("", 0) if variable is None else (variable.id, variable.version)


def precondition(session_id: str, name: str) -> Seen | None:
    """The version that an assignment requires, if it is conditional."""
    call = current.get()
    read = None if call is None or call.is_in_step else call.reads.get((session_id, name))
    return None if read is None else Seen(name=name, variable_id=read[0], version=read[1])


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
    for (session_id, name), (variable_id, _) in call.reads.copy().items():
        if session_id == request.session_id and (name in written or variable_id in written):
            call.reads.pop((session_id, name), None)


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
