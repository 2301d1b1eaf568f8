"""Requests that create, describe, extend, delete and list sessions."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from snakepit._client._scope import Call, Page, Scope, Steps, or_empty, require_success
from snakepit._proto import cluster_v1_pb2 as cluster
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._stored_paths import keep_stored_path
from snakepit._transport import _methods, _status
from snakepit._values._variable import to_datetime
from snakepit.errors import Invalid, SessionNotFoundError

PAGE: Final = 1000
# The shortest TTL of a session whose creator has chosen none, even if the node's default TTL is shorter.
TTL_S: Final = 30 * 24 * 3600
# The TTL with which a heartbeat requests the longest one that the cluster allows.
LONGEST_TTL: Final = -1


@dataclass(frozen=True, slots=True)
class SessionInfo:
    """Information about a session. Timestamps are wall-clock times.

    `variables`, `tools`, `programs` and `locks` are counts. `updates` counts writes to the session's
    variables, and `revision` counts its events. `subject` is the data subject whose key encrypts its values,
    or empty if they aren't encrypted.
    """

    id: str
    metadata: Mapping[str, str]
    created_at: datetime
    expires_at: datetime
    ttl_s: int
    variables: int
    revision: int
    tools: int = 0
    updates: int = 0
    programs: int = 0
    locks: int = 0
    enable_caching: bool = False
    cache_ttl_s: int = 0
    enable_telemetry: bool = False
    subject: str = ""


def create(
    session_id: str,
    *,
    ttl_s: int | None,
    metadata: Mapping[str, str] | None,
    enable_caching: bool = False,
    cache_ttl_s: int = 0,
    enable_telemetry: bool = False,
    subject: str,
) -> Steps[bool]:
    """Create a session, unless it exists. Returns whether it was created."""
    config = pb.SessionConfig(
        enable_caching=enable_caching,
        cache_ttl_seconds=cache_ttl_s,
        enable_telemetry=enable_telemetry,
        ttl_seconds=TTL_S if ttl_s is None else ttl_s,
    )
    request = pb.InitializeSessionRequest(
        session_id=session_id,
        metadata=or_empty(metadata),
        config=config,
        subject=subject,
        ttl_is_minimum=not ttl_s,
        omit_tools=True,
    )
    call = Scope().call(
        _methods.INITIALIZE_SESSION, request, lambda response: require_success(response).created
    )
    try:
        return bool((yield call))
    except Invalid as error:
        limits_s = _status.ttl_limits_s(error)
        if ttl_s is not None or limits_s is None:
            raise
    request.config.ttl_seconds, request.ttl_is_minimum = limits_s[1], False
    return bool((yield call))


def info(scope: Scope) -> Call[SessionInfo]:
    """Information about the session."""
    return scope.call(_methods.GET_SESSION, pb.GetSessionRequest(session_id=scope.id), _info)


def touch(scope: Scope) -> Call[bool]:
    """Extend the session's lifetime. Returns False if it no longer exists."""
    request = pb.HeartbeatRequest(session_id=scope.id)
    return scope.call(_methods.HEARTBEAT, request, lambda response: response.session_valid)


def set_ttl(scope: Scope, ttl_s: int | None) -> Steps[None]:
    """Change the session's TTL, and start it again."""
    if ttl_s is not None and ttl_s <= 0:
        raise Invalid(f"ttl_s is {ttl_s}", hint="pass a positive number, or None to let the session stay")
    request = pb.HeartbeatRequest(session_id=scope.id, ttl_seconds=ttl_s or LONGEST_TTL)
    if not (yield scope.call(_methods.HEARTBEAT, request, lambda response: response.session_valid)):
        raise SessionNotFoundError(f"Session not found: {scope.id}")


def close(scope: Scope, *, force: bool, keep_chats: bool = False) -> Call[bool]:
    """Delete the session. Returns False if it did not exist."""
    request = pb.CleanupSessionRequest(session_id=scope.id, force=force, keep_chats=keep_chats)
    return scope.call(
        _methods.CLEANUP_SESSION,
        request,
        lambda response: response.success and response.resources_cleaned > 0,
    )


def list_sessions(
    pattern: str,
    *,
    metadata: Mapping[str, str] | None = None,
    created: tuple[datetime | None, datetime | None] = (None, None),
    idle_s: float = 0,
    page_size: int = PAGE,
) -> Call[Page[SessionInfo]]:
    """The sessions that match all given filters. `created` is the start and the end of a period."""
    request = cluster.ListSessionsRequest(
        page_size=page_size,
        pattern=pattern,
        metadata=or_empty(metadata),
        created_after_ms=_ms(created[0]),
        created_before_ms=_ms(created[1]),
        idle_ms_min=round(idle_s * 1000),
    )
    return Scope().pages(_methods.LIST_SESSIONS, request, lambda page: list(map(_info, page.sessions)))


def _ms(time: datetime | None) -> int:
    return round(time.timestamp() * 1000) if time else 0


def _info(response: pb.GetSessionResponse) -> SessionInfo:
    return SessionInfo(
        id=response.session_id,
        metadata=dict(response.metadata),
        created_at=to_datetime(response.created_at),
        expires_at=to_datetime(response.expires_at),
        ttl_s=response.ttl_seconds,
        variables=response.variable_count,
        revision=response.revision,
        tools=response.tool_count,
        updates=response.update_count,
        programs=response.program_count,
        locks=response.lock_count,
        enable_caching=response.config.enable_caching,
        cache_ttl_s=response.config.cache_ttl_seconds,
        enable_telemetry=response.config.enable_telemetry,
        subject=response.subject,
    )


keep_stored_path(__name__)
