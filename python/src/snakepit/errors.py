"""Exceptions, grouped by how you should handle them.

::

    SnakepitError
    ├── Invalid (ValueError)                 fix the request
    ├── NotFound                             check the name, or create what is missing
    │   ├── VariableNotFoundError (KeyError)
    │   ├── SessionNotFoundError (KeyError)
    │   └── ProgramNotFoundError (KeyError)
    ├── AlreadyExists                        use the existing object, or pick another name
    ├── Conflict                             read again and retry
    │   └── FellBehind                       resume the watch after `position`
    ├── Refused                              wait for the state to change, or give up
    │   ├── Denied (PermissionError)         ask the owner for access
    │   └── WorkerLost                       call again; the worker's in-memory state is lost
    ├── Exhausted                            back off and retry
    ├── Unavailable                          retry on another node
    │   └── CircuitOpen                      retry after `retry_after_s`
    ├── Unknown                              retry with the same request id
    │   └── Lost                             check whether it took effect; a retry gets the same error
    ├── JobCancelled                         retry the job, or give up
    ├── StillRunning (TimeoutError)          wait again; the job continues
    ├── StreamInterrupted                    discard the items, or accept the gap; then iterate on
    ├── WrongResult                          the tool ran; use `value`, and fix its return type
    ├── DataLoss                             stop, and repair the node
    └── ToolError                            the tool raised an exception; the connection is fine

Every exception has these attributes:

- `maybe_done`: True if the request may have taken effect, and False if nothing changed.
- `hint`: a short suggestion for what to do next. Tracebacks show it below the message.
- `job_id`: the job that the error concerns, or an empty string.
- `reason`: `too_large`, `full`, `overloaded`, `disk_full`, `not_ready`, `key_reused`, `invalid_token` or
  `log_replaced`, if the cluster has named one. Otherwise an empty string.
- `limit`: the setting whose limit was reached, such as `value_bytes_max`, or an empty string.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar


class SnakepitError(Exception):
    """The base class of all Snakepit exceptions. Raised directly if no subclass applies."""

    default_hint: ClassVar[str] = "see the node's log"
    default_maybe_done: ClassVar[bool] = False
    job_id: str = ""
    reason: str = ""
    limit: str = ""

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
    """The request is invalid, for example because of a bad value, a constraint violation or a bad name."""

    default_hint = "correct the request"


class NotFound(SnakepitError):
    """The session, variable or tool does not exist."""

    default_hint = "check the name"


class VariableNotFoundError(NotFound, KeyError):
    """The session has no such variable."""

    default_hint = "create it first, with `put` or `register`"


class SessionNotFoundError(NotFound, KeyError):
    """The session does not exist, or has expired."""

    default_hint = "create the session again; if it has expired, `snakepit session fork` restores its data"


class ProgramNotFoundError(NotFound, KeyError):
    """The session or the cluster has no such program."""

    default_hint = "create the program first"


class AlreadyExists(SnakepitError):
    """The name is already in use, for example by a variable of another type or by a different job."""

    default_hint = "use a different name, or delete the old one"


class Conflict(SnakepitError):
    """Another writer changed the data first, so the expected version is no longer current."""

    default_hint = "read again and retry"


class FellBehind(Conflict):
    """The watch was closed because changes arrived faster than you read them.

    `position` is the position of the last update you received. Start a new watch with ``after=position`` to
    resume without gaps or duplicates.
    """

    default_hint = "watch again with after=error.position, and read faster"

    def __init__(
        self, message: str, *, position: int = 0, maybe_done: bool | None = None, hint: str | None = None
    ) -> None:
        super().__init__(message, maybe_done=maybe_done, hint=hint)
        self.position = position


class Refused(SnakepitError):
    """The request was rejected because of the current state (gRPC's FAILED_PRECONDITION).

    For example, a variable is locked or required by another one, the writer is fenced, or its target is
    draining.

    If `reason` is `log_replaced`, `position` is the last position before the restore. Read the log again with
    ``start=position + 1``.
    """

    default_hint = "wait or give up"
    position: int = 0


class Denied(Refused, PermissionError):
    """Authentication failed, or the caller lacks permission, for example under a variable's access rules."""

    default_hint = "ask the owner of the access rules"


class WorkerLost(Refused):
    """The worker that the session was pinned to has exited. The next call is pinned to another worker."""

    default_hint = "call again; the worker's in-memory state is lost"


class Exhausted(SnakepitError):
    """A limit was reached or a queue is full. Waiting doesn't help if `reason` is `too_large` or `full`."""

    default_hint = "back off and retry"


class Unavailable(SnakepitError):
    """No node accepted the request, because there is no leader or the nodes are draining or unreachable."""

    default_hint = "retry, possibly on another node"


class CircuitOpen(Unavailable):
    """The tool failed repeatedly, so its circuit breaker is open for `retry_after_s` seconds (0: unknown)."""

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
    """The outcome is unknown: the response was lost or the request timed out. It may have taken effect."""

    default_hint = "retry with the same request id"
    default_maybe_done = True


class Lost(Unknown):
    """The call started, but its worker or node was lost. It may have taken effect.

    Retrying with the same idempotency key raises this error again.
    """

    default_hint = (
        "the tool may still be running, so let it end before you check whether it took effect; "
        "use a new idempotency key to run it again"
    )


class JobCancelled(SnakepitError):
    """The job was cancelled. If it had already started, its effects are not undone."""

    default_hint = "call retry to run it again"
    default_maybe_done = True


class StillRunning(SnakepitError, TimeoutError):
    """Waiting for the job timed out. The job itself continues."""

    default_hint = "call result again, or cancel the job"
    default_maybe_done = True


class StreamInterrupted(SnakepitError):
    """The next item of a job does not continue the earlier ones. You can go on iterating afterwards.

    `reason` is `restart` if the job's function is running again, which voids its earlier items, or `gap` if
    items are no longer buffered. The job itself is not affected.
    """

    default_hint = "use the stream's events() to handle this, or the job's result()"
    default_maybe_done = True


class WrongResult(SnakepitError):
    """The tool ran, but its result doesn't match its return type. `value` holds the unconverted result.

    Only typed calls, where you pass the function instead of its name, raise this.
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
    """The tool raised an exception, which the strings `type`, `tool_message` and `traceback` describe.

    The call is over. Writes made before the exception remain in effect, unless the tool is atomic.

    For recognized errors from libraries such as numpy and torch, `kind` is `shape_mismatch`,
    `dtype_mismatch`, `device_mismatch` or `out_of_memory`, and `details` holds values parsed from the
    message, such as `expected_shape`. Otherwise both are empty.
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
