"""Converts gRPC statuses and refusal texts to exceptions. No other module does this."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

import grpc

from snakepit import errors

# Trailing metadata of errors: the kind of error, whether the request took effect (`no` or `maybe`), and the
# leader's address.
ERROR_KIND: Final = "x-snakepit-error-kind"
DONE: Final = "x-snakepit-done"
LEADER: Final = "x-snakepit-leader"

_KINDS: dict[grpc.StatusCode, type[errors.SnakepitError]] = {
    grpc.StatusCode.INVALID_ARGUMENT: errors.Invalid,
    grpc.StatusCode.OUT_OF_RANGE: errors.Invalid,
    grpc.StatusCode.NOT_FOUND: errors.NotFound,
    grpc.StatusCode.ALREADY_EXISTS: errors.AlreadyExists,
    grpc.StatusCode.ABORTED: errors.Conflict,
    grpc.StatusCode.FAILED_PRECONDITION: errors.Refused,
    grpc.StatusCode.PERMISSION_DENIED: errors.Denied,
    grpc.StatusCode.UNAUTHENTICATED: errors.Denied,
    grpc.StatusCode.RESOURCE_EXHAUSTED: errors.Exhausted,
    grpc.StatusCode.UNAVAILABLE: errors.Unavailable,
    grpc.StatusCode.DEADLINE_EXCEEDED: errors.Unknown,
    grpc.StatusCode.UNKNOWN: errors.Unknown,
    grpc.StatusCode.INTERNAL: errors.Unknown,
    grpc.StatusCode.CANCELLED: errors.Unknown,
    grpc.StatusCode.DATA_LOSS: errors.DataLoss,
}

# Kinds of errors in a node's responses. `not_found` is missing, because its exception depends on the text.
_NAMED: dict[str, type[errors.SnakepitError]] = {
    "invalid": errors.Invalid,
    "already_exists": errors.AlreadyExists,
    "conflict": errors.Conflict,
    "fell_behind": errors.FellBehind,
    "refused": errors.Refused,
    "denied": errors.Denied,
    "exhausted": errors.Exhausted,
    "unavailable": errors.Unavailable,
    "circuit_open": errors.CircuitOpen,
    "worker_lost": errors.WorkerLost,
    "unknown": errors.Unknown,
    "lost": errors.Lost,
}
# The time until a circuit closes, in a node's error text.
_RETRY_AFTER: Final = re.compile(r"\bretry after (\d+) ms")
# The size and the limit of a message that is too large, in the error texts of gRPC and tonic.
_TOO_LARGE: Final = re.compile(
    r"larger than max \((\d+) vs\. (\d+)\)|too large: found (\d+) bytes, the limit is: (\d+)"
)
# Matches if the message was a response, so that the request may have taken effect.
_ANSWERED: Final = re.compile(r"CLIENT: Received|SERVER: Sent|encoded message")
# How nodes refuse a call because no worker is free. This excludes calls that are bound to one busy worker,
# because their pool is set to fail fast.
_NO_FREE_WORKER: Final = re.compile(
    r"the queue of pool \S+ is full|no worker of pool \S+ was free within"
    r"|the workers of pool \S+ are still starting|this node already serves \d+ requests"
)
# What gRPC says if the caller's time limit has passed, and what to do about it. The text of a node says
# "deadline", but Python programs set `timeout_s`.
_TOO_LATE: Final = "deadline exceeded"
_LONGER_DEADLINE: Final = "set a longer deadline"
_LONGER_TIMEOUT: Final = "set a longer timeout_s"
# Separates a node's error text from its hint.
_HINT: Final = "; hint: "
# The error kind of an exception in a streaming tool. The text is `Type: message`.
_TOOL: Final = "tool"

# How gRPC's UNAVAILABLE texts begin if there was no connection, so that no request was sent.
_NOT_CONNECTED: Final = ("failed to connect", "errors resolving", "dns resolution failed")

# How gRPC says that a node has a certificate of another authority, or for another name.
_OTHER_CERTIFICATE: Final = re.compile(
    "CERTIFICATE_VERIFY_FAILED|certificate signature failure|Hostname Verification Check failed"
)
_UNTRUSTED: Final = "the node's certificate does not match the connection string"
# OpenSSL's reason, in the texts of Python and of gRPC.
_REASON: Final = re.compile(r"(?:certificate verify failed|CERTIFICATE_VERIFY_FAILED): ([\w ,-]*\w)")
# How OpenSSL says that the time is outside a certificate's validity.
_OTHER_TIME: Final = re.compile("certificate (is not yet valid|has expired)")
_UNTIMELY: Final = "by the clock of this machine, the node's certificate"

# Codes after which the same request can be sent again with the same id.
RETRYABLE_CODES = frozenset({grpc.StatusCode.UNAVAILABLE})
RETRYABLE_IF_DEDUPLICATED = RETRYABLE_CODES | {
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.UNKNOWN,
    grpc.StatusCode.CANCELLED,
}


# Codes after which a stream is resumed on another node.
RESUMABLE_CODES = frozenset(
    {
        grpc.StatusCode.UNAVAILABLE,
        grpc.StatusCode.UNKNOWN,
        grpc.StatusCode.INTERNAL,
        grpc.StatusCode.CANCELLED,
    }
)

# Errors that a repeated request would get again.
OUTCOMES: Final = (errors.ToolError, errors.Lost)

_MISSING: Final = re.compile(r"\b(variable|session|program) not found")
_MISSING_KINDS: Final[dict[str, type[errors.NotFound]]] = {
    "variable": errors.VariableNotFoundError,
    "session": errors.SessionNotFoundError,
    "program": errors.ProgramNotFoundError,
}


def from_rpc_error(error: grpc.RpcError) -> errors.SnakepitError:
    """Convert gRPC's exception to ours."""
    code = status_code(error)
    if code is None:
        return errors.Unknown(str(error) or type(error).__name__)
    details = getattr(error, "details", None)
    return from_status(code, details() if callable(details) else None, read_trailers(error))


def status_code(error: BaseException | None) -> grpc.StatusCode | None:
    """The status code. gRPC's errors have one in practice, but their type does not declare it."""
    code = getattr(error, "code", None)
    value = code() if callable(code) else None
    return value if isinstance(value, grpc.StatusCode) else None


def is_resumable(error: errors.SnakepitError) -> bool:
    """Whether a stream that ended with this error should be resumed on another node."""
    if isinstance(error, (errors.CircuitOpen, *OUTCOMES)):
        return False
    return status_code(error.__cause__) in RESUMABLE_CODES


def is_busy(error: errors.SnakepitError) -> bool:
    """Whether a node refused a call only because no worker was free. A later attempt may succeed."""
    is_refused = isinstance(error, errors.Exhausted) and not error.maybe_done
    return is_refused and _NO_FREE_WORKER.match(error.message) is not None


def is_untrusted(error: errors.SnakepitError) -> bool:
    """Whether the client did not trust a node. It has sent nothing to this node."""
    return error.message.startswith((_UNTRUSTED, _UNTIMELY))


def is_definitive(error: errors.SnakepitError) -> bool:
    """Whether a node reported the error, and not a broken connection or a node that is shutting down."""
    cause = error.__cause__
    error_kind = read_trailers(cause).get(ERROR_KIND, "") if isinstance(cause, grpc.RpcError) else ""
    return error_kind not in ("", "unavailable")


def has_begun_response(error: grpc.RpcError) -> bool:
    """Whether grpcio got the headers of a response. It does not tell whether the rest was still arriving."""
    read_metadata: Any = getattr(error, "initial_metadata", None)
    return callable(read_metadata) and bool(read_metadata())


def read_trailers(error: grpc.RpcError) -> dict[str, str]:
    """The trailing metadata of an error; empty for errors that gRPC raised locally."""
    read_metadata: Any = getattr(error, "trailing_metadata", None)
    metadata = read_metadata() if callable(read_metadata) else None
    return {str(key): value for key, value in metadata or () if isinstance(value, str)}


def from_status(
    code: grpc.StatusCode | None, details: str | None, trailers: Mapping[str, str] | None = None
) -> errors.SnakepitError:
    """The exception for a status. `maybe_done` is set if the request may have taken effect.

    The node's information in `trailers` takes precedence over the code.
    """
    trailers = trailers or {}
    text = details or (code.name if code else "no status")
    if code is grpc.StatusCode.DEADLINE_EXCEEDED:
        text = text.replace(_LONGER_DEADLINE, _LONGER_TIMEOUT)
        if text.lower() == _TOO_LATE:
            text = f"no answer within the time limit{_HINT}{_LONGER_TIMEOUT}"
    maybe_done = {"no": False, "maybe": True}.get(trailers.get(DONE, ""))
    name = trailers.get(ERROR_KIND, "")
    if name == "not_found" or (code is grpc.StatusCode.NOT_FOUND and name not in _NAMED):
        return _not_found(text)
    if name == _TOOL:
        return _tool_error(text)
    if size := _TOO_LARGE.search(text):
        return _too_large(text, *filter(None, size.groups()))
    if code is grpc.StatusCode.UNAVAILABLE and _OTHER_CERTIFICATE.search(text):
        return _untrusted(text)
    kind = _NAMED.get(name) or (_KINDS.get(code, errors.SnakepitError) if code else errors.Unknown)
    if code is grpc.StatusCode.UNAVAILABLE and maybe_done is None:
        # The connection broke, or a proxy answered instead of the node, maybe after the node got the request.
        maybe_done = not text.lower().startswith(_NOT_CONNECTED)
    failure = kind(text, maybe_done=maybe_done, hint=text.partition(_HINT)[2] or None)
    if isinstance(failure, errors.CircuitOpen) and (retry_after := _RETRY_AFTER.search(text)):
        failure.retry_after_s = int(retry_after[1]) / 1000
    return failure


def from_refusal(text: str, kind: str = "") -> errors.SnakepitError:
    """The exception for a response with `success = false`. Without a kind, it depends on the text only."""
    if kind in _NAMED:
        return _NAMED[kind](text)
    lower = text.lower()
    if "not found" in lower:
        return _not_found(text)
    if "version" in lower and ("mismatch" in lower or "expected" in lower or "current" in lower):
        return errors.Conflict(text)
    if "denied" in lower or "not permitted" in lower:
        return errors.Denied(text)
    if "locked" in lower:
        return errors.Refused(text)
    return errors.Invalid(text or "refused without a reason")


def _untrusted(text: str) -> errors.Unavailable:
    problem, hint = _UNTRUSTED, "check its addresses and its key or its authorities"
    if match := _OTHER_TIME.search(text):
        problem, hint = f"{_UNTIMELY} {match[1]}", "set this clock, or renew the certificate"
    elif match := _REASON.search(text):
        problem = f"{problem}; {match[1]}"
    return errors.Unavailable(f"{problem}; {hint}", hint=hint, maybe_done=False)


def _too_large(text: str, size: str, limit: str) -> errors.Invalid:
    is_response = _ANSWERED.search(text) is not None
    subject, hint = ("response", "request less at once") if is_response else ("request", "send less at once")
    return errors.Invalid(
        f"the {subject} has {size} bytes, but the limit of a message is {limit}; {hint}",
        hint=hint,
        maybe_done=is_response,
    )


def _tool_error(text: str) -> errors.ToolError:
    kind, colon, message = text.partition(": ")
    if colon and kind.replace(".", "_").isidentifier():
        return errors.ToolError(kind, message)
    return errors.ToolError("ToolError", text)


def _not_found(text: str) -> errors.NotFound:
    lower = text.lower()
    match = _MISSING.search(lower)
    if match:
        return _MISSING_KINDS[match[1]](text)
    kinds = (kind for word, kind in _MISSING_KINDS.items() if word in lower)
    return next(kinds, errors.NotFound)(text)
