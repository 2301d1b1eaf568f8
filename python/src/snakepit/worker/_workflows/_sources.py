"""Keeps what a workflow reads from other sessions from spreading through its journal.

An entry names the sessions behind its outcome, which the node then encrypts with their subjects' keys. Any
later argument may be derived from that outcome, so the log no longer shows arguments. A replay needs only
their digests.
"""

from __future__ import annotations

import json
from typing import Any, Final

from snakepit._values._known_secrets import HIDDEN
from snakepit.worker._calls import _sealed_errors, _subjects
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._runtime._output import SEALED_PREFIX
from snakepit.worker._workflows._model import ERASED, Entry, Operation, Outcome

# The arguments of a submit or a call that say where it goes.
_TARGET: Final = ("session", "tool")
_WITHHELD: Final = (
    "details withheld, because the workflow has read another subject's sealed session; "
    "`snakepit job show` lists the errors of its steps and children"
)


class Sources:
    """The other sessions that a journal has values of."""

    def __init__(self, invocation: Invocation) -> None:
        self._invocation = invocation
        self._sealed: set[str] = set()

    def note(self, entry: Entry) -> None:
        """Take over the sources of an entry."""
        if entry.sources:
            self._sealed.update(it for it in entry.sources if it.startswith(SEALED_PREFIX))

    def add(self, entry: Entry, outcome: Outcome, operation: Operation) -> None:
        """Give a new entry the sources of its outcome."""
        if not (operation.sources or self._sealed or operation.jobs):
            return
        if outcome.value is None or not self._invocation.call.job.safe_defaults:
            return
        # None reveals nothing, so it may outlive an erasure.
        if outcome.status == "ok" and outcome.value.result and outcome.value.result.value.value == b"null":
            return
        # Neither does a poll that has found a job still open.
        if entry.is_polling and operation.inputs is None:
            return
        sources = operation.sources.copy()
        if outcome.status != "ok":
            # An error can quote the arguments.
            sources.update(self._sealed)
        if operation.kind == "session":
            sources.update(job.partition("@")[2] for job in operation.jobs)
        if others := sources - {"", self._invocation.call.job.id.partition("@")[2]}:
            entry.sources = sorted(others)
            self.note(entry)

    @property
    def has_sealed(self) -> bool:
        """Whether any of them is sealed."""
        return bool(self._sealed)

    def may_hide(self, operation: Operation) -> bool:
        """Whether `hidden_arguments` has to look at an operation."""
        return _is_request(operation) if operation.preview is None else bool(self._sealed)

    def hidden_arguments(self, operation: Operation) -> dict[str, Any]:
        """What the log shows in place of arguments that may belong to another subject; otherwise nothing."""
        arguments: dict[str, Any] = json.loads(operation.arguments)
        visible = _TARGET if _is_request(operation) else ()
        target = arguments.get("session", "") if visible else ""
        if not any(map(self._has_other_subject, (target, *self._sealed))):
            return {}
        return {name: value if name in visible else HIDDEN for name, value in arguments.items()}

    def without_values(self, error: BaseException) -> BaseException:
        """The exception that ends an attempt, with only its name and stack if it may quote sealed values."""
        is_safe = not isinstance(error, Exception) or getattr(error, "message", None) == ERASED
        if is_safe or not any(map(self._has_other_subject, self._sealed)):
            return error
        return _sealed_errors.stand_in(error, _WITHHELD)

    def _has_other_subject(self, session_id: str) -> bool:
        return session_id.startswith(SEALED_PREFIX) and _subjects.may_be_outside(self._invocation, session_id)


def _is_request(operation: Operation) -> bool:
    """Whether it calls a tool, or submits a job to another session."""
    is_call = (operation.kind, operation.name) == ("step", "call") and operation.inputs is None
    return is_call or operation.kind == "relay"
