"""The errors of this package, by what the caller should do.

::

    SnakepitError
    ├── Invalid (ValueError)                 correct the request
    ├── NotFound                             decide
    │   ├── VariableNotFoundError (KeyError)
    │   ├── SessionNotFoundError (KeyError)
    │   └── ProgramNotFoundError (KeyError)
    ├── AlreadyExists                        decide
    ├── Conflict                             read again and retry
    │   └── FellBehind                       watch again, after `position`
    ├── Refused                              wait or give up
    │   ├── Denied (PermissionError)         ask the owner of the access rules
    │   └── WorkerLost                       call again; state that only the worker had is lost
    ├── Exhausted                            back off and retry
    ├── Unavailable                          retry on another node
    │   └── CircuitOpen                      retry after `retry_after_s`
    ├── Unknown                              retry with the same request id
    │   └── Lost                             check whether it took effect; a retry gets the same error
    ├── JobCancelled                         retry the job, or give up
    ├── StillRunning (TimeoutError)          wait again; the job goes on
    ├── WrongResult                          the tool did run; use `value`, and correct its return type
    ├── DataLoss                             stop, and repair the node
    └── ToolError                            an exception in the tool, not a failure of the connection

Every error has `maybe_done` (False: nothing was changed; True: something may have been changed) and `hint`
(what to do next, in a few words). Python prints the hint below the message of an uncaught error. `job_id`
names the job that an error is about, and is empty otherwise.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar


class SnakepitError(Exception):
    """The base of all errors. Used directly for errors of no other kind."""

    default_hint: ClassVar[str] = "see the node's log"
    default_maybe_done: ClassVar[bool] = False
    job_id: str = ""

    def __init__(self, message: str, *, maybe_done: bool | None = None, hint: str | None = None) -> None:
        super().__init__(message)
        self.message = message
        self.maybe_done = self.default_maybe_done if maybe_done is None else maybe_done
        self.hint = self.default_hint if hint is None else hint
        # Tracebacks show notes, but `str(error)` stays the message, which programs compare.
        if self.hint not in (Invalid.default_hint, "") and self.hint not in str(message):
            self.add_note(f"hint: {self.hint}")

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle all attributes, because the constructors of subclasses take other arguments."""
        return _restore, (type(self), self.args, self.__dict__)

    def __str__(self) -> str:
        """The message only; KeyError would quote it."""
        return self.message


class Invalid(SnakepitError, ValueError):
    """The request is not valid: a bad value, a violated constraint or a wrong name."""

    default_hint = "correct the request"


class NotFound(SnakepitError):
    """The session, variable or tool does not exist."""

    default_hint = "check the name"


class VariableNotFoundError(NotFound, KeyError):
    """The session has no such variable."""

    default_hint = "register the variable first"


class SessionNotFoundError(NotFound, KeyError):
    """The session does not exist, or has expired."""

    default_hint = "create the session again; if it has expired, `snakepit session fork` restores its data"


class ProgramNotFoundError(NotFound, KeyError):
    """The session or the cluster has no such program."""

    default_hint = "create the program first"


class AlreadyExists(SnakepitError):
    """The name is already used for something of a different type."""

    default_hint = "use a different name, or delete the old one"


class Conflict(SnakepitError):
    """The expected version is not the current one, because another writer was faster."""

    default_hint = "read again and retry"


class FellBehind(Conflict):
    """The watch was ended because its reader was slower than the changes.

    `position` is that of the last received update. A new watch with ``after=position`` continues without gaps
    or duplicates.
    """

    default_hint = "watch again with after=error.position, and read faster"

    def __init__(
        self, message: str, *, position: int = 0, maybe_done: bool | None = None, hint: str | None = None
    ) -> None:
        super().__init__(message, maybe_done=maybe_done, hint=hint)
        self.position = position


class Refused(SnakepitError):
    """The current state does not allow the request: locked, fenced, draining, or required by others."""

    default_hint = "wait or give up"


class Denied(Refused, PermissionError):
    """The access rules of the variable exclude this caller."""

    default_hint = "ask the owner of the access rules"


class WorkerLost(Refused):
    """The worker to which the session was bound has ended. The next call is bound to another worker."""

    default_hint = "call again; state that only the worker had is lost"


class Exhausted(SnakepitError):
    """A limit is reached or a queue is full."""

    default_hint = "back off and retry"


class Unavailable(SnakepitError):
    """No node accepted the request: no leader, draining, or not reachable."""

    default_hint = "retry, on another node too"


class CircuitOpen(Unavailable):
    """The tool failed repeatedly and is disabled for `retry_after_s` seconds; 0 if the time is not known."""

    default_hint = "retry after error.retry_after_s"

    def __init__(
        self,
        message: str,
        *,
        retry_after_s: float = 0.0,
        maybe_done: bool | None = None,
        hint: str | None = None,
    ) -> None:
        super().__init__(message, maybe_done=maybe_done, hint=hint)
        self.retry_after_s = retry_after_s


class Unknown(SnakepitError):
    """The response was lost, or the deadline passed. The request may have taken effect."""

    default_hint = "retry with the same request id"
    default_maybe_done = True


class Lost(Unknown):
    """The call was started and lost, and may have taken effect.

    A retry with the same idempotency key gets this error again.
    """

    default_hint = "check whether it took effect; use a new idempotency key to run it again"


class JobCancelled(SnakepitError):
    """The job was cancelled. If it had started, what it has done stays."""

    default_hint = "call retry to run it again"
    default_maybe_done = True


class StillRunning(SnakepitError, TimeoutError):
    """The job had not ended when the caller stopped waiting. It goes on."""

    default_hint = "call result again, or cancel the job"
    default_maybe_done = True


class WrongResult(SnakepitError):
    """The tool did run, but its result does not fit its return type. `value` is the result as it arrived.

    Only calls that get the tool as a function raise this.
    """

    default_hint = "use error.value; check the return type, and that caller and workers have the same code"
    default_maybe_done = True

    def __init__(
        self, message: str, *, value: Any = None, maybe_done: bool | None = None, hint: str | None = None
    ) -> None:
        super().__init__(message, maybe_done=maybe_done, hint=hint)
        self.value = value


class DataLoss(SnakepitError):
    """Stored data is corrupt."""

    default_hint = "stop, and repair the node"


class ToolError(SnakepitError):
    """The tool raised an exception. `type`, `tool_message` and `traceback` describe it, as text.

    If a library such as numpy or torch reported a known problem, `kind` is shape_mismatch, dtype_mismatch,
    device_mismatch or out_of_memory, and `details` has what its text says, such as `expected_shape`.
    Otherwise both are empty. The call has ended. The tool's writes before the exception took effect, except
    those of atomic tools.
    """

    default_hint = "see the tool's traceback"
    default_maybe_done = True

    def __init__(
        self,
        type: str,  # noqa: A002
        message: str,
        traceback: str = "",
        *,
        kind: str = "",
        hint: str = "",
        details: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(f"{type}: {message}" if message else type, hint=hint)
        self.hint = hint or self.default_hint
        self.type = type
        self.tool_message = message
        self.traceback = traceback
        self.kind = kind
        self.details = dict(details or {})
        if traceback:
            # Python prints it below the message.
            self.add_note(f"\nIn the tool:\n{traceback.rstrip()}")


def _restore(kind: type[SnakepitError], arguments: tuple[Any, ...], state: dict[str, Any]) -> SnakepitError:
    error = kind.__new__(kind, *arguments)
    error.__dict__.update(state)
    return error
