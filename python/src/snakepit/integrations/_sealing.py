"""Keeps what a call in a sealed session stores through a framework under that session's subject.

The sealed form of a chat is the session `sealed:<id>`. The id doesn't contain the subject, so that processes
outside a job find the chat too.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final, cast

from snakepit._client._ops import sessions
from snakepit._client._scope import Scope, Steps
from snakepit._running import current
from snakepit._tools._durable import mark_final
from snakepit.errors import Denied, Invalid, Refused, SessionNotFoundError

SEALED: Final = "sealed:"
NO_USE: Final = (("x-snakepit-use", "no"),)


@dataclass(frozen=True, slots=True)
class SealedScope(Scope):
    """A sealed session, which need not exist yet."""

    subject: str = ""


def subject_of(scope: Scope) -> str:
    """The subject of a located session, or empty if it isn't sealed."""
    return scope.subject if isinstance(scope, SealedScope) else ""


def sealed_caller() -> str:
    """The id of the running call's session if it is sealed, or else empty."""
    call: Any = current.get()
    return call.call.session_id if call and call.call.session_id.startswith(SEALED) else ""


def calling_subject() -> Steps[str]:
    """The subject of the running call's session, or empty if it isn't sealed."""
    caller = sealed_caller()
    return (yield sessions.info(Scope(caller, metadata=NO_USE))).subject if caller else ""


def locate(scope: Scope) -> Steps[Scope]:
    """The sealed form of a session if it exists, or else the session itself."""
    info = yield from find_session(SEALED + scope.id)
    return scope if info is None else SealedScope(info.id, metadata=scope.metadata, subject=info.subject)


def locate_for_write(scope: Scope, subject: str = "") -> Steps[Scope]:
    """Where to write data of `subject`, which defaults to the subject of the running call."""
    call: Any = current.get()
    # A job that began under release 0.10.0 finishes its turn in the unsealed chat.
    may_leave = not subject and call and call.call.HasField("job") and not call.call.job.safe_defaults
    subject = subject or (yield from calling_subject())
    found = yield from locate(scope)
    if not subject or subject_of(found) == subject:
        return found
    if subject_of(found):
        raise Invalid(
            f"session {found.id} is sealed for another subject, so nothing was written",
            hint="give each subject its own threads, or create shared ones outside a job",
        )
    if (yield from find_session(scope.id)) is None:
        return SealedScope(SEALED + scope.id, metadata=scope.metadata, subject=subject)
    if may_leave:
        return scope
    raise mark_final(
        Refused(
            f"session {scope.id} already exists unsealed, where an erasure wouldn't reach sealed data, "
            "so nothing was written",
            hint="use a new id, and let the sealed job create it",
        )
    )


def allow_writes(scope: Scope) -> None:
    """Let the running call write to a session outside its subject. The writes must have none of its data."""
    call: Any = current.get()
    if sealed_caller() and scope.id not in call.shared_sessions:
        call.shared_sessions += (scope.id,)


def delete(scope: Scope) -> Steps[None]:
    """Delete a session or its sealed form, if it exists."""
    sealed_id = SEALED + scope.id
    found = Scope(sealed_id) if (yield from is_erased(sealed_id)) else (yield from locate(scope))
    yield sessions.close(found, force=False)


def is_erased(session_id: str) -> Steps[bool]:
    """Whether the subject of a sealed session was erased. Nodes then refuse even to describe it."""
    try:
        yield from find_session(session_id)
    except Refused:
        return True
    return False


def find_session(session_id: str) -> Steps[sessions.SessionInfo | None]:
    """Describe a session without extending its life. Raises Refused if its subject was erased."""
    try:
        return cast("sessions.SessionInfo", (yield sessions.info(Scope(session_id, metadata=NO_USE))))
    # A user's patterns may allow only one of the two ids, and the prefix can make an id too long.
    except (SessionNotFoundError, Denied, Invalid):
        return None
