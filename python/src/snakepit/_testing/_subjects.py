"""The subjects of sealed sessions in memory. Nothing is encrypted, so an erasure only refuses access."""

from __future__ import annotations

import time
from typing import Final

from snakepit import errors
from snakepit._proto import session_v1_pb2 as sessions

_PREFIX: Final = "sealed:"


class Subjects:
    """All subjects of one client. Hold the memory's lock."""

    def __init__(self) -> None:
        self._subjects: dict[str, sessions.Subject] = {}
        # Deleted sessions stay, because jobs elsewhere may have stored what they read there.
        self._owners: dict[str, str] = {}
        # The ids of the erased subjects' sessions, in the order of their erasure.
        self.erased_sessions: list[str] = []

    def admit(self, session_id: str, subject: str, *, is_new: bool) -> None:
        """Check a request to create a session, and create its subject."""
        if session_id.startswith(_PREFIX) and not subject:
            problem = f"session ids that begin with {_PREFIX} are reserved for sealed sessions"
            raise errors.Invalid(problem, hint="name a subject, or choose a different id")
        if not subject:
            return
        if not session_id.startswith(_PREFIX):
            problem = f"a session with a subject is sealed, and its id must begin with {_PREFIX}"
            raise errors.Invalid(problem, hint=f"use {_PREFIX}{session_id}")
        new = sessions.Subject(name=subject, key_id=f"key-{len(self._subjects) + 1}", created_ms=_now_ms())
        if self._subjects.setdefault(subject, new).erased_ms:
            raise _erased(subject)
        if is_new:
            self._owners[session_id] = subject

    def refusal(self, session_id: str) -> errors.Refused | None:
        """The error for a request that needs the values of a session, if its subject was erased."""
        subject = self._subjects.get(self._owners.get(session_id, ""))
        return _erased(subject.name) if subject is not None and subject.erased_ms else None

    def erase(self, name: str) -> bool:
        """Erase a subject. Returns False if it was erased before."""
        if name not in self._subjects:
            raise errors.NotFound(f"there is no subject {name}", hint="list the subjects")
        if self._subjects[name].erased_ms:
            return False
        self._subjects[name].erased_ms = _now_ms()
        self.erased_sessions += self.sessions_of(name)
        return True

    def sessions_of(self, name: str) -> list[str]:
        """The ids of a subject's sessions, including deleted ones."""
        return [session_id for session_id, owner in self._owners.items() if owner == name]

    def listing(self) -> sessions.ListSubjectsResponse:
        """All subjects, sorted by name."""
        return sessions.ListSubjectsResponse(subjects=[it for _, it in sorted(self._subjects.items())])


def _erased(subject: str) -> errors.Refused:
    hint = "begin a session of another subject"
    return errors.Refused(f"the values of subject {subject} were erased; hint: {hint}", hint=hint)


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
