"""Converts gRPC statuses and refusal texts to exceptions. No other module does this."""

from __future__ import annotations

import binascii
from collections.abc import Mapping
from typing import Any, Final

import grpc

from snakepit import errors
from snakepit._proto.snakepit_bridge_pb2 import ErrorDetails
from snakepit._transport import _wording

# Trailing metadata of errors: the kind of error, whether the request took effect (`no` or `maybe`), and the
# leader's address.
ERROR_KIND: Final = "x-snakepit-error-kind"
DONE: Final = "x-snakepit-done"
LEADER: Final = "x-snakepit-leader"
# The reason, what was not found, the setting whose limit is reached, the time until a circuit closes, and the
# position at which a watch has fallen behind.
REASON: Final = "x-snakepit-reason"
MISSING: Final = "x-snakepit-missing"
LIMIT: Final = "x-snakepit-limit"
RETRY_AFTER_MS: Final = "x-snakepit-retry-after-ms"
AFTER_POSITION: Final = "x-snakepit-after-position"
# The type of a stream's exception, and the shortest and longest TTL after another one was rejected.
EXCEPTION: Final = "x-snakepit-exception"
TTL_LIMITS_S: Final = "x-snakepit-ttl-limits-s"
# The job of a call of a durable tool.
JOB: Final = "x-snakepit-job"
# The reason of a node that has given up a request because other nodes can do better.
NOT_READY: Final = "not_ready"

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

# Kinds of errors in a node's responses. `not_found` is missing, because its exception depends on the object.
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
# The limits that a call reaches if no worker is free.
_BUSY_LIMITS: Final = ("queue_max", "queue_timeout_ms", "concurrent_requests_max")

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
OUTCOMES: Final = (errors.ToolError, errors.Lost, errors.JobCancelled)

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


def error_to_report(
    earlier: errors.SnakepitError | None, latest: errors.SnakepitError | None
) -> errors.SnakepitError | None:
    """Choose between two failures to reopen a stream. A node's answer outranks a failure to connect."""
    if latest is None or (earlier is not None and _wording.was_not_connected(latest.message)):
        return earlier
    return latest


def blames_node(error: grpc.RpcError) -> bool:
    """Whether the next request should go to another node. The failure of a tool is no reason for that."""
    trailers = read_trailers(error)
    is_of_node = trailers.get(ERROR_KIND, "") in ("", "unavailable", "circuit_open")
    is_of_node = is_of_node or trailers.get(REASON) == NOT_READY
    return is_of_node and status_code(error) in RESUMABLE_CODES


def was_not_accepted(error: errors.SnakepitError) -> bool:
    """Whether a request had no effect because its node is unavailable, so that another node can take it."""
    return not error.maybe_done and is_resumable(error) and not is_definitive(error)


def is_busy(error: errors.SnakepitError) -> bool:
    """Whether a node refused a call only because no worker was free. A later attempt may succeed."""
    return isinstance(error, errors.Exhausted) and not error.maybe_done and error.limit in _BUSY_LIMITS


def message_bytes_max(error: errors.SnakepitError) -> int:
    """The limit for messages, if the error is about a larger one; otherwise 0."""
    return getattr(error, "_message_bytes_max", 0)


def ttl_limits_s(error: errors.SnakepitError) -> tuple[int, int] | None:
    """The shortest and the longest TTL of the cluster, if the error is about another one."""
    shortest, _, longest = getattr(error, "_ttl_limits_s", "").partition(",")
    return (int(shortest), int(longest)) if longest else _wording.ttl_limits_s(error.message)


def is_untrusted(error: errors.SnakepitError) -> bool:
    """Whether the client did not trust a node. It has sent nothing to this node."""
    return hasattr(error, "_is_untrusted")


def is_definitive(error: errors.SnakepitError) -> bool:
    """Whether a node reported the error, and not a broken connection or a stopping or unready node."""
    cause = error.__cause__
    error_kind = read_trailers(cause).get(ERROR_KIND, "") if isinstance(cause, grpc.RpcError) else ""
    return error_kind not in ("", "unavailable") and error.reason != NOT_READY


def has_begun_response(error: grpc.RpcError) -> bool:
    """Whether grpcio got the headers of a response. It does not tell whether the rest was still arriving."""
    read_metadata: Any = getattr(error, "initial_metadata", None)
    return callable(read_metadata) and bool(read_metadata())


def read_trailers(error: grpc.RpcError) -> dict[str, str]:
    """The trailing metadata of an error; empty for errors that gRPC raised locally."""
    read_metadata: Any = getattr(error, "trailing_metadata", None)
    trailers: dict[str, str] = {}
    for key, value in (read_metadata() if callable(read_metadata) else None) or ():
        if key in (f"{JOB}-bin", f"{EXCEPTION}-bin"):
            trailers[key.removesuffix("-bin")] = _binary_text(value)
        elif isinstance(value, str):
            trailers[str(key)] = value
    return trailers


def _binary_text(value: str | bytes) -> str:
    """The text in a binary header. grpcio has decoded its Base64, but our own HTTP/2 has not."""
    try:
        return (value if isinstance(value, bytes) else binascii.a2b_base64(f"{value}==")).decode()
    except ValueError:
        return ""


def from_status(
    code: grpc.StatusCode | None, details: str | None, trailers: Mapping[str, str] | None = None
) -> errors.SnakepitError:
    """The exception for a status. `maybe_done` is set if the request may have taken effect.

    The node's information in `trailers` takes precedence over the code.
    """
    trailers = trailers or {}
    text = details or (code.name if code else "no status")
    if code is grpc.StatusCode.DEADLINE_EXCEEDED:
        text = _wording.for_timeout(text)
    maybe_done = {"no": False, "maybe": True}.get(trailers.get(DONE, ""))
    name = trailers.get(ERROR_KIND, "")
    if name == "not_found" or (code is grpc.StatusCode.NOT_FOUND and name not in _NAMED):
        return _not_found(text, trailers.get(MISSING, ""))
    if name == "tool":
        raised = errors.ToolError(*_exception(text, trailers.get(EXCEPTION, "")))
        raised.maybe_done = maybe_done is not False
        return raised
    if REASON not in trailers and (size := _wording.too_large(text)):
        return too_large(int(size[0]), int(size[1]), is_response=size[2])
    if code is grpc.StatusCode.UNAVAILABLE and (problem := _wording.certificate_problem(text)):
        return _untrusted(*problem)
    kind = _NAMED.get(name) or (_KINDS.get(code, errors.SnakepitError) if code else errors.Unknown)
    if code is grpc.StatusCode.UNAVAILABLE and maybe_done is None:
        # The connection broke, or a proxy answered instead of the node, maybe after the node got the request.
        maybe_done = not _wording.was_not_connected(text)
    if name == "cancelled" and JOB in trailers:
        kind = errors.JobCancelled
    failure = kind(text, maybe_done=maybe_done, hint=_wording.split_hint(text)[1])
    if JOB in trailers:
        failure.job_id = trailers[JOB]
    failure.reason, failure.limit = trailers.get(REASON, ""), trailers.get(LIMIT, "")
    if TTL_LIMITS_S in trailers:
        failure.__dict__["_ttl_limits_s"] = trailers[TTL_LIMITS_S]
    if isinstance(failure, errors.CircuitOpen) and trailers.get(RETRY_AFTER_MS, "").isdecimal():
        failure.retry_after_s = int(trailers[RETRY_AFTER_MS]) / 1000
    has_position = trailers.get(AFTER_POSITION, "").isdecimal()
    if isinstance(failure, errors.FellBehind | errors.Refused) and has_position:
        failure.position = int(trailers[AFTER_POSITION])
    return failure


def _exception(text: str, kind: str) -> tuple[str, str]:
    return (kind, text.removeprefix(f"{kind}: ")) if kind else _wording.exception_of_tool(text)


def from_refusal(text: str, kind: str = "", details: ErrorDetails | None = None) -> errors.SnakepitError:
    """The exception for a response with `success = false`. Without a kind, it depends on the text only."""
    if kind != "not_found" and kind not in _NAMED:
        kind = _wording.refusal_kind(text)
    if kind == "not_found":
        return _not_found(text, details.missing if details else "")
    error = _NAMED[kind](text or "refused without a reason")
    if details is not None:
        error.reason, error.limit = details.reason, details.limit
    elif kind in ("invalid", "exhausted") and (limit := _wording.size_limit(text)):
        error.reason, error.limit = "too_large", limit
    return error


def _untrusted(validity: str, reason: str) -> errors.Unavailable:
    problem = "the node's certificate does not match the connection string" + (reason and f"; {reason}")
    hint = "check its addresses, and its key or CA certificates"
    if validity:
        problem = f"according to this machine's clock, the node's certificate {validity}"
        hint = "correct the clock, or renew the certificate"
    error = errors.Unavailable(f"{problem}; {hint}", hint=hint, maybe_done=False)
    vars(error)["_is_untrusted"] = True
    return error


def too_large(size: int, limit: int, *, is_response: bool) -> errors.Invalid:
    """The error for a message above the limit."""
    subject, hint = ("response", "request less at once") if is_response else ("request", "send less at once")
    error = errors.Invalid(
        f"the {subject} has {size} bytes, but the limit of a message is {limit}; {hint}",
        hint=hint,
        maybe_done=is_response,
    )
    error.reason, error.limit = "too_large", "message_bytes_max"
    vars(error)["_message_bytes_max"] = limit
    return error


def _not_found(text: str, missing: str = "") -> errors.NotFound:
    return _MISSING_KINDS.get(missing or _wording.missing(text), errors.NotFound)(text)
