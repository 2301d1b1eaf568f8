"""Expresses a session's writes as commits, because only those can share a command with a journal entry."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from snakepit._proto import session_v1_pb2 as sessions
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._running import has_safe_defaults
from snakepit._tools._durable import mark_final
from snakepit._transport._methods import PRINCIPAL, Method
from snakepit.errors import Refused

WRITES: Final = ("Commit", "CommitJobs", "SetVariable", "SetVariables", "DeleteVariable")
UNSUPPORTED: Final = "a workflow can't set variables with metadata or with atomic=False"


class Write(NamedTuple):
    """A commit, and the variables that must exist for it, each with its expected version or 0."""

    commit: sessions.CommitRequest
    required: Mapping[str, int]


def as_commit(request: Any) -> Write | None:
    """The commit for one of `WRITES`, or None if it has an `UNSUPPORTED` option."""
    commit = sessions.CommitRequest(session_id=request.session_id)
    if isinstance(request, sessions.CommitRequest):
        return Write(request, {})
    if isinstance(request, pb.DeleteVariableRequest):
        commit.changes.add(name=request.variable_identifier, delete=True)
        return Write(commit, {request.variable_identifier: 0})
    if request.metadata:
        return None
    if isinstance(request, pb.SetVariableRequest):
        commit.changes.add(name=request.variable_identifier, set=request.value, binary=request.binary_value)
        return Write(commit, {request.variable_identifier: request.expected_version})
    for name in sorted(request.updates):
        commit.changes.add(name=name, set=request.updates[name], binary=request.binary_updates.get(name))
    required = {name: request.expected_versions.get(name, 0) for name in request.updates}
    return Write(commit, required) if request.atomic else None


def response(method: Method[Any, Any], session_id: str, changed: Mapping[str, sessions.Changed]) -> Any:
    """The response to one of `WRITES`, from that to its commit."""
    versions = {name: change.version for name, change in changed.items()}
    match method.name:
        case "Commit":
            return sessions.CommitResponse(changed=changed)
        case "CommitJobs":
            return sessions.CommitJobsResponse(session_id=session_id, changed=changed)
        case "SetVariable":
            return pb.SetVariableResponse(success=True, new_version=max(versions.values()))
        case "SetVariables":
            return pb.BatchSetVariablesResponse(success=True, new_versions=versions)
        case _:
            return pb.DeleteVariableResponse(success=True)


def refuse_principal(method: Method[Any, Any], caller: str) -> None:
    """Raise Refused if a submit names another principal than the workflow's own."""
    is_other = dict(method.metadata).get(PRINCIPAL, caller) != caller
    if method.name == "CommitJobs" and is_other and has_safe_defaults():
        problem = "a workflow's jobs act for its own principal, so their submit can't name another"
        raise mark_final(Refused(problem, hint="pass the name as an argument, or submit them from a client"))
