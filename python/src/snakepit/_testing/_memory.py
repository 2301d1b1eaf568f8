"""Sessions in memory. They answer requests as nodes do, as far as tools usually need it."""

from __future__ import annotations

import itertools
import json
import threading
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

from snakepit import errors
from snakepit._client._ops.sessions import LONGEST_TTL
from snakepit._proto import cluster_v1_pb2 as cluster
from snakepit._proto import session_v1_pb2 as sessions
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._testing import _access, _commits, _support, _types
from snakepit._testing._commits import Stored
from snakepit._testing._subjects import Subjects
from snakepit._testing._types import Value
from snakepit._transport._methods import Method
from snakepit.integrations._ownership import threads_of

# The default of `limits.ttl_max_ms`.
_TTL_MAX_S = 100 * 366 * 24 * 3600
# The requests that still work in a session whose subject was erased.
_WITHOUT_VALUES = ("InitializeSession", "CleanupSession", "Heartbeat", "SetAccess", "DeleteVariable")


class Memory:
    """All sessions of one client. Safe to share between threads."""

    def __init__(self) -> None:
        self._sessions: dict[str, Stored] = {}
        # Jobs share it, because they are written together with variables.
        self.lock = threading.RLock()
        self.positions = itertools.count(1)
        self.subjects = Subjects()
        self._handlers: dict[str, Callable[[Any, pb.ChangeCause], Any]] = {
            "Ping": self._ping,
            "InitializeSession": self._initialize_session,
            "CleanupSession": self._cleanup_session,
            "GetSession": self._get_session,
            "ListSessions": self._list_sessions,
            "ListSubjects": lambda _request, _cause: self.subjects.listing(),
            "Heartbeat": self._heartbeat,
            "GetVariable": self._get_variable,
            "GetVariables": self._get_variables,
            "ListVariables": self._list_variables,
            "RegisterVariable": self._register_variable,
            "SetAccess": self._set_access,
            "SetVariable": self._set_variable,
            "SetVariables": self._set_variables,
            "DeleteVariable": self._delete_variable,
            "GetVariableHistory": self._get_variable_history,
            "RollbackVariable": self._rollback_variable,
            "Commit": lambda request, cause: _commits.commit(self.find(request.session_id), request, cause),
            "ReadList": self._read_list,
        }

    def answer(self, method: Method[Any, Any], request: Any, cause: pb.ChangeCause) -> Any:
        """The response to a request. Raises the same errors as a client."""
        handler = self._handlers.get(method.name)
        if handler is None:
            raise _support.refusal(method.name)
        with self.lock:
            session_id = getattr(request, "session_id", "")
            if method.name not in _WITHOUT_VALUES:
                self.check_not_erased(session_id)
            if _support.NO_USE not in method.metadata:
                self._use(session_id)
            return handler(request, cause)

    def age_sessions(self, seconds: float, busy: set[str]) -> None:
        """Count skipped time as idle time, except in the `busy` sessions, which have open jobs."""
        for session_id, session in self._sessions.items():
            if session_id not in busy:
                session.used_s -= seconds

    def _use(self, session_id: str) -> None:
        """Restart a session's TTL. Warn if it was given one, and would have expired."""
        if (session := self._sessions.get(session_id)) is None:
            return
        try:
            _check_ttl(session)
        finally:
            session.used_s = time.monotonic()

    def check_not_erased(self, session_id: str) -> None:
        """Raise Refused if a session exists, and its subject was erased."""
        if session_id in self._sessions and (refusal := self.subjects.refusal(session_id)):
            raise refusal

    def require(self, session_id: str) -> None:
        """Raise SessionNotFoundError if there is no such session."""
        self.find(session_id)
        self._use(session_id)

    def find(self, session_id: str) -> Stored:
        """A session. Raises SessionNotFoundError if it does not exist."""
        if session_id not in self._sessions:
            raise errors.SessionNotFoundError(f"Session not found: {session_id}")
        return self._sessions[session_id]

    def _variable(
        self, session_id: str, identifier: str, action: _access.Action, cause: pb.ChangeCause
    ) -> pb.Variable:
        variables = self.find(session_id).variables
        found = variables.get(identifier) or next((v for v in variables.values() if v.id == identifier), None)
        if found is None:
            raise errors.VariableNotFoundError(f"Variable not found: {identifier}")
        _access.require(found, action, cause)
        return found

    # --- sessions ---

    def _ping(self, request: pb.PingRequest, _: object) -> pb.PingResponse:
        return pb.PingResponse(message=request.message)

    def _initialize_session(
        self, request: pb.InitializeSessionRequest, _: object
    ) -> pb.InitializeSessionResponse:
        created = request.session_id not in self._sessions
        self.subjects.admit(request.session_id, request.subject, is_new=created)
        if created:
            if request.ttl_is_minimum:
                request.config.ttl_seconds = _TTL_MAX_S
            self._sessions[request.session_id] = Stored(request, datetime.now(UTC), self.positions)
        return pb.InitializeSessionResponse(success=True, created=created)

    def _cleanup_session(self, request: pb.CleanupSessionRequest, _: object) -> pb.CleanupSessionResponse:
        session = self._sessions.pop(request.session_id, None)
        for thread_id in threads_of(request.session_id, session.variables if session else (), self._metadata):
            del self._sessions[thread_id]
        return pb.CleanupSessionResponse(
            success=True, resources_cleaned=1 + len(session.variables) if session else 0
        )

    def _metadata(self, session_id: str) -> dict[str, str]:
        return dict(self._sessions[session_id].request.metadata) if session_id in self._sessions else {}

    def _get_session(self, request: pb.GetSessionRequest, _: object) -> pb.GetSessionResponse:
        return _describe(self.find(request.session_id))

    def _list_sessions(self, request: cluster.ListSessionsRequest, _: object) -> cluster.ListSessionsResponse:
        found = [session for _, session in sorted(self._sessions.items()) if _is_selected(session, request)]
        for session in found:
            _check_ttl(session)
        return cluster.ListSessionsResponse(sessions=map(_describe, found))

    def _heartbeat(self, request: pb.HeartbeatRequest, _: object) -> pb.HeartbeatResponse:
        session = self._sessions.get(request.session_id)
        if session is None:
            return pb.HeartbeatResponse()
        previous_s = session.request.config.ttl_seconds
        ttl_s = _TTL_MAX_S if request.ttl_seconds == LONGEST_TTL else request.ttl_seconds
        session.request.config.ttl_seconds = ttl_s or previous_s
        return pb.HeartbeatResponse(session_valid=True, previous_ttl_seconds=previous_s)

    # --- variables ---

    def _get_variable(self, request: pb.GetVariableRequest, cause: pb.ChangeCause) -> pb.GetVariableResponse:
        return pb.GetVariableResponse(
            variable=self._variable(request.session_id, request.variable_identifier, "read", cause)
        )

    def _get_variables(
        self, request: pb.BatchGetVariablesRequest, cause: pb.ChangeCause
    ) -> pb.BatchGetVariablesResponse:
        session = self.find(request.session_id)
        response = pb.BatchGetVariablesResponse(state=_commits.state_of(session))
        for name in request.variable_identifiers:
            try:
                variable = self._variable(request.session_id, name, "read", cause)
            except errors.VariableNotFoundError:
                response.missing_variables.append(name)
            else:
                response.variables[name].CopyFrom(variable)
        return response

    def _read_list(
        self, request: sessions.ReadListRequest, cause: pb.ChangeCause
    ) -> sessions.ReadListResponse:
        return _commits.read_list(
            self._variable(request.session_id, request.variable_identifier, "read", cause), request
        )

    def _list_variables(
        self, request: pb.ListVariablesRequest, cause: pb.ChangeCause
    ) -> pb.ListVariablesResponse:
        session = self.find(request.session_id)
        listed = [
            variable
            for name, variable in sorted(session.variables.items())
            if _access.matches(request.pattern or "*", name) and _access.allows(variable, "read", cause)
        ]
        response = pb.ListVariablesResponse(variables=listed, state=_commits.state_of(session))
        if request.without_values:
            for variable in response.variables:
                _omit_value(variable)
        return response

    def _set_access(
        self, request: sessions.SetAccessRequest, cause: pb.ChangeCause
    ) -> sessions.SetAccessResponse:
        _access.validate(request.access_control_json)
        variable = self._variable(request.session_id, request.variable_identifier, "write", cause)
        if request.access_control_json != variable.access_control_json:
            _access.require(variable, "read", cause)
        variable.access_control_json = request.access_control_json
        return sessions.SetAccessResponse()

    def _register_variable(
        self, request: pb.RegisterVariableRequest, cause: pb.ChangeCause
    ) -> pb.RegisterVariableResponse:
        session = self.find(request.session_id)
        constraints = json.loads(request.constraints_json or "{}") or {}
        value = _types.convert(request.type, request.initial_value, request.initial_binary_value, constraints)
        _access.validate(request.access_control_json)
        existing = session.variables.get(request.name)
        if existing is not None:
            _access.require(existing, "write", cause)
            if request.access_control_json not in ("", existing.access_control_json):
                _access.require(existing, "read", cause)
        if existing is not None and existing.type != request.type and not existing.free_type:
            hint = "delete it first, or choose a different name"
            raise errors.AlreadyExists(
                f"variable {request.name} exists with type {existing.type}, not {request.type}; hint: {hint}",
                hint=hint,
            )
        variable = existing or pb.Variable(name=request.name)
        variable.type = request.type
        variable.free_type = False
        variable.constraints_json = request.constraints_json
        variable.access_control_json = request.access_control_json or variable.access_control_json
        variable.metadata.clear()
        session.store(variable, value, cause, request.metadata, kind="registered")
        return pb.RegisterVariableResponse(success=True, variable_id=variable.id, version=variable.version)

    def _set_variable(self, request: pb.SetVariableRequest, cause: pb.ChangeCause) -> pb.SetVariableResponse:
        variable = self._variable(request.session_id, request.variable_identifier, "write", cause)
        value = _checked(variable, (request.value, request.binary_value), request.expected_version)
        self.find(request.session_id).store(variable, value, cause, request.metadata)
        return pb.SetVariableResponse(success=True, new_version=variable.version)

    def _set_variables(
        self, request: pb.BatchSetVariablesRequest, cause: pb.ChangeCause
    ) -> pb.BatchSetVariablesResponse:
        response = pb.BatchSetVariablesResponse()
        session = self.find(request.session_id)
        checked = []
        for name, sent in request.updates.items():
            payload = request.binary_updates.get(name, b"")
            expected_version = request.expected_versions.get(name, 0)
            try:
                variable = self._variable(request.session_id, name, "write", cause)
                checked.append((name, variable, _checked(variable, (sent, payload), expected_version)))
            except errors.SnakepitError as error:
                response.errors[name] = error.message
                response.error_kinds[name] = _KINDS.get(type(error), "invalid")
        if not (response.errors and request.atomic):
            for name, variable, value in checked:
                session.store(variable, value, cause, request.metadata)
                response.new_versions[name] = variable.version
        response.success = not response.errors
        return response

    def _delete_variable(
        self, request: pb.DeleteVariableRequest, cause: pb.ChangeCause
    ) -> pb.DeleteVariableResponse:
        variable = self._variable(request.session_id, request.variable_identifier, "write", cause)
        self.find(request.session_id).delete(variable.name)
        return pb.DeleteVariableResponse(success=True)

    # --- history ---

    def _get_variable_history(
        self, request: pb.GetVariableHistoryRequest, cause: pb.ChangeCause
    ) -> pb.GetVariableHistoryResponse:
        variable = self._variable(request.session_id, request.variable_identifier, "read", cause)
        session = self.find(request.session_id)
        entries = session.history[variable.id]
        before = request.before_version or variable.version + 1
        found = [entry for entry in reversed(entries) if entry.version < before]
        page = [_commits.shown_version(session, entry) for entry in found[: request.limit or None]]
        has_more = len(page) < len(found)
        return pb.GetVariableHistoryResponse(
            entries=page, next_before_version=page[-1].version if has_more else 0
        )

    def _rollback_variable(
        self, request: pb.RollbackVariableRequest, cause: pb.ChangeCause
    ) -> pb.RollbackVariableResponse:
        session = self.find(request.session_id)
        name = request.variable_identifier
        variable = self._variable(request.session_id, name, "write", cause)
        entries = session.history[variable.id]
        old = next((entry for entry in entries if entry.version == request.target_version), None)
        if old is None:
            raise errors.NotFound(f"variable {name} has no version {request.target_version}")
        value = _checked(variable, (old.value, old.binary_value), request.expected_version)
        session.store(variable, value, cause, request.metadata, kind="rollback", rolled_back_to=old.version)
        response = pb.RollbackVariableResponse(success=True, variable=variable)
        if not _access.allows(variable, "read", cause):
            _omit_value(response.variable)
        return response


def _describe(session: Stored) -> pb.GetSessionResponse:
    ttl_s = session.request.config.ttl_seconds
    response = pb.GetSessionResponse(
        session_id=session.request.session_id,
        metadata=session.request.metadata,
        config=session.request.config,
        ttl_seconds=ttl_s,
        variable_count=len(session.variables),
        update_count=sum(variable.version for variable in session.variables.values()),
        revision=session.revision,
        subject=session.request.subject,
    )
    response.created_at.FromDatetime(session.created_at)
    response.expires_at.FromDatetime(datetime.now(UTC) + timedelta(seconds=ttl_s))
    return response


def _is_selected(session: Stored, request: cluster.ListSessionsRequest) -> bool:
    created_ms = round(session.created_at.timestamp() * 1000)
    return (
        _access.matches(request.pattern or "*", session.request.session_id)
        and dict(request.metadata).items() <= dict(session.request.metadata).items()
        and request.created_after_ms <= created_ms
        and (not request.created_before_ms or created_ms < request.created_before_ms)
        and request.idle_ms_min <= (time.monotonic() - session.used_s) * 1000
    )


def _check_ttl(session: Stored) -> None:
    if 0 < session.request.config.ttl_seconds < time.monotonic() - session.used_s:
        _support.warn(f"kept the session {session.request.session_id} beyond its TTL")


def _omit_value(variable: pb.Variable) -> None:
    variable.ClearField("value")
    variable.ClearField("binary_value")


def _checked(variable: pb.Variable, sent: Value, expected_version: int) -> Value:
    """The value that a write would give the variable."""
    if expected_version not in (0, variable.version):
        raise errors.Conflict(f"version mismatch: expected {expected_version}, current is {variable.version}")
    return _types.convert_for(variable, sent)


_KINDS: dict[type[errors.SnakepitError], str] = {
    errors.VariableNotFoundError: "not_found",
    errors.Conflict: "conflict",
    errors.Denied: "denied",
}
