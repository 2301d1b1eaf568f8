"""Errors that belong to both `snakepit.errors` and gRPC, because Snakepit's users catch gRPC's errors."""

from __future__ import annotations

import functools
from typing import Any, Final

import grpc

from snakepit import errors
from snakepit._transport import _status

_CODES: Final[tuple[tuple[type[errors.SnakepitError], grpc.StatusCode], ...]] = (
    (errors.NotFound, grpc.StatusCode.NOT_FOUND),
    (errors.Invalid, grpc.StatusCode.INVALID_ARGUMENT),
    (errors.AlreadyExists, grpc.StatusCode.ALREADY_EXISTS),
    (errors.Conflict, grpc.StatusCode.ABORTED),
    (errors.Refused, grpc.StatusCode.FAILED_PRECONDITION),
    (errors.Exhausted, grpc.StatusCode.RESOURCE_EXHAUSTED),
    (errors.Unavailable, grpc.StatusCode.UNAVAILABLE),
    (errors.DataLoss, grpc.StatusCode.DATA_LOSS),
)


class _Status(grpc.RpcError):
    """The gRPC part of an error."""

    _code = grpc.StatusCode.UNKNOWN

    def code(self) -> grpc.StatusCode:
        """The status code."""
        return self._code

    def details(self) -> str:
        """The text of the status."""
        return str(self)


class RemoteToolError(errors.ToolError, RuntimeError):
    """A tool that was called through the context failed. Snakepit's users catch RuntimeError."""


class BatchUpdateError(errors.Invalid):
    """Some updates of a batch were refused. `errors` contains the reasons by name."""

    def __init__(self, failed: dict[str, str]) -> None:
        text = "; ".join(f"{name}: {reason}" for name, reason in sorted(failed.items()))
        super().__init__(f"batch update failed: {text}")
        self.errors = failed


def from_rpc_error(error: grpc.RpcError) -> Exception:
    """Convert gRPC's error to the error to raise."""
    if isinstance(error, errors.SnakepitError):
        return error
    code = _status.status_code(error)
    details = getattr(error, "details", None)
    text = details() if callable(details) else str(error)
    # The kinds of the other trailers are finer than the errors that these programs expect.
    missing = _status.read_trailers(error).get(_status.MISSING, "")
    return from_snakepit_error(_status.from_status(code, text, {_status.MISSING: missing}), code)


def from_snakepit_error(failure: errors.SnakepitError, code: grpc.StatusCode | None = None) -> Exception:
    """Convert our error to one that can also be caught as gRPC's."""
    if isinstance(failure, grpc.RpcError):
        return failure
    if code is None:
        code = _status.status_code(failure.__cause__)
    if code is None:
        code = next((c for kind, c in _CODES if isinstance(failure, kind)), grpc.StatusCode.UNKNOWN)
    error_type: Any = type(failure)
    combined_type = _combined_type(error_type)
    # The constructors of error types have different parameters, so the attributes are copied instead.
    combined: Exception = combined_type.__new__(combined_type, *failure.args)
    combined.__dict__.update(failure.__dict__, _code=code)
    return combined


def from_refusal(text: str) -> Exception:
    """The error for a response with `success = false`."""
    return from_snakepit_error(_status.from_refusal(text))


@functools.cache
def _combined_type(kind: Any) -> Any:
    # Code that only knows missing variables must also catch the error of a missing session.
    bases: tuple[type, ...] = (kind, _Status)
    if issubclass(kind, errors.SessionNotFoundError):
        bases = (kind, errors.VariableNotFoundError, _Status)
    return type(kind.__name__, bases, {"__module__": kind.__module__, "__doc__": kind.__doc__})
