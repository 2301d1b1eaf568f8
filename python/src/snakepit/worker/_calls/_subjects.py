"""Watches the requests that a call sends to other sessions, through any client.

A sealed call must not send values outside its subject, where an erasure wouldn't reach them. The sessions
that a call or a step reads are noted, so that its outcome can be protected like their values.
"""

from __future__ import annotations

from typing import Final, Protocol

from snakepit._client._ops import sessions
from snakepit._client._scope import Scope
from snakepit._client._sender import Sender
from snakepit._proto import session_v1_pb2 as pb
from snakepit._proto import snakepit_bridge_pb2 as bridge
from snakepit._running import workflow_step
from snakepit._tools._durable import mark_final
from snakepit.errors import Denied, Refused, SessionNotFoundError, SnakepitError
from snakepit.worker._calls import _step_sources
from snakepit.worker._calls._callbacks import Callbacks, Caller
from snakepit.worker._calls._step_runs import StepRuns
from snakepit.worker._runtime import _stray_errors
from snakepit.worker._runtime._output import SEALED_PREFIX

_READS: Final = (
    bridge.BatchGetVariablesRequest,
    bridge.ExecuteToolRequest,
    bridge.GetVariableHistoryRequest,
    bridge.GetVariableRequest,
    bridge.ListVariablesRequest,
    bridge.WatchVariablesRequest,
    pb.ExportSessionRequest,
    pb.GetJobRequest,
    pb.GetProgramRequest,
    pb.ListJobsRequest,
    pb.ListProgramsRequest,
    pb.ReadListRequest,
    pb.StreamJobRequest,
    pb.ViewSessionRequest,
)
_WRITES: Final = (
    bridge.BatchSetVariablesRequest,
    bridge.ExecuteToolRequest,
    bridge.RegisterVariableRequest,
    bridge.SetVariableRequest,
    pb.AnswerJobRequest,
    pb.PutProgramRequest,
)
_LOOKUP_HEADERS: Final = (("x-snakepit-sessions", "all"), ("x-snakepit-use", "no"))
# Lookups are rare, but they block their thread, which may run an event loop.
_TIMEOUT_S: Final = 10.0
_HINT: Final = (
    "use session.submit, call(..., session=session) or another session of the same subject; "
    "to count across subjects, use add"
)


class _Invocation(Caller, Protocol):
    callbacks: Callbacks
    sealed_reads: set[str]
    shared_sessions: tuple[str, ...]
    steps: StepRuns


def check(invocation: _Invocation, request: object) -> None:
    """Look at a request before it is sent. Raises Refused if it would leak a sealed call's values."""
    call = invocation.call
    session_id: str = getattr(request, "session_id", call.session_id)
    if session_id == call.session_id or (call.HasField("job") and not call.job.safe_defaults):
        return
    if (
        call.session_id.startswith(SEALED_PREFIX)
        and _sends_values(request)
        and session_id not in invocation.shared_sessions
        and is_outside(invocation, session_id)
    ):
        problem = (
            f"{call.tool} runs in a sealed session, so it can't submit, call or write outside its subject, "
            "where an erasure wouldn't reach the values"
        )
        raise mark_final(Refused(f"{problem}; hint: {_HINT}", hint=_HINT))
    if _returns_values(request):
        _note_read(invocation, session_id)


def _note_read(invocation: _Invocation, session_id: str) -> None:
    if session_id.startswith(SEALED_PREFIX):
        invocation.sealed_reads.add(session_id)
        _stray_errors.note_session(session_id)
    if (step := workflow_step.get()) is not None:
        step.note_source(session_id)
    elif session_id not in ("", invocation.call.job.id.partition("@")[2]):
        _step_sources.note([session_id])


def _sends_values(request: object) -> bool:
    if isinstance(request, pb.CommitRequest):
        return bool(request.submits) or any(
            it.HasField("set") or it.list.items or it.trimmed_list.list.items for it in request.changes
        )
    if isinstance(request, bridge.InitializeSessionRequest):
        return bool(request.metadata)
    if isinstance(request, pb.ImportSessionRequest):
        return not (request.session_id or request.export.session_id).startswith(SEALED_PREFIX)
    return isinstance(request, _WRITES)


def _returns_values(request: object) -> bool:
    if isinstance(request, pb.CommitRequest):
        return any(it.HasField("add") or it.list.return_removed for it in request.changes)
    return isinstance(request, _READS)


def is_outside(invocation: _Invocation, session_id: str) -> bool:
    """Whether erasing the subject of the call's session is known to spare another session, or the reverse."""
    try:
        return _has_same_subject(invocation, session_id) is False
    except Denied:
        # External workers are always denied. Otherwise, the session belongs to another user.
        return invocation.callbacks.is_own_worker
    except (SessionNotFoundError, Refused):
        # The session is missing or erased, so it takes no values.
        return False


def may_be_outside(invocation: _Invocation, session_id: str) -> bool:
    """Whether a session is not known to have the call's own subject."""
    try:
        return not _has_same_subject(invocation, session_id)
    except SnakepitError:
        return True


def _has_same_subject(invocation: _Invocation, session_id: str) -> bool | None:
    """None if the call can't tell, because only jobs can look at other sessions."""
    own_id = invocation.call.session_id
    if not (own_id.startswith(SEALED_PREFIX) and session_id.startswith(SEALED_PREFIX)):
        return False
    if not invocation.call.HasField("job"):
        return None
    subjects = invocation.steps.trail.subjects
    sender = Sender(invocation.callbacks.transport(invocation), _TIMEOUT_S)
    for unknown in [it for it in (own_id, session_id) if it not in subjects]:
        subjects[unknown] = sender.send(sessions.info(Scope(unknown, metadata=_LOOKUP_HEADERS))).subject
    return subjects[session_id] == subjects[own_id]
