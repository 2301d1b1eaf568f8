"""Creates the result messages for values and exceptions of tools."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable
from typing import Final

from google.protobuf.any_pb2 import Any

from snakepit._client._traces import shorten
from snakepit._proto.snakepit_bridge_pb2 import ToolError
from snakepit._proto.worker_v1_pb2 import Result
from snakepit._values import _encoding, _tool_errors
from snakepit._values._redaction import redact
from snakepit._values._scrubbing import scrub_job_error
from snakepit.errors import SnakepitError
from snakepit.worker._runtime._tracebacks import format_error, shorten_part

# The error types of calls that the worker stopped.
DEADLINE: Final = "DeadlineExceeded"
CANCELLED: Final = "Cancelled"
TEXT_CHARS_MAX: Final = 16 * 1024
# Room for the other fields of a message with a result of maximum size.
FRAME_BYTES: Final = 1024


def value_result(
    sequence: int,
    value: object,
    start_ns: int,
    bytes_max: int,
    encode: Callable[[object], tuple[Any, bytes | None]] = _encoding.encode,
) -> Result:
    """The result for a tool's value. Too large a value gives an error result.

    Raises Invalid if the value cannot be encoded.
    """
    encoded, payload = encode(value)
    result = Result(
        sequence=sequence,
        success=True,
        value=encoded,
        binary_value=payload or b"",
        execution_time_us=(time.perf_counter_ns() - start_ns) // 1000,
    )
    size = len(encoded.value) + len(payload or b"")
    if size > bytes_max - FRAME_BYTES:
        return error_result(sequence, "Exhausted", too_large_message("the result", size, bytes_max), start_ns)
    return result


def exception_result(
    sequence: int, error: BaseException, start_ns: int, *, is_logged: bool = False
) -> Result:
    """The result for an exception: type, message, hint, and the traceback without frames of the runtime."""
    redactor: Callable[[str], str] = scrub_job_error if is_logged else redact
    if isinstance(error, SnakepitError):
        shorten(error)
    lines = format_error(error)
    # The exception's attributes are the user's code, and must not cost the call its result.
    with contextlib.suppress(BaseException):
        # The hint of an error of this package is a note, but the result has a field for it.
        hint_note = f"hint: {getattr(error, 'hint', '')}\n"
        lines = [line for line in lines if line != hint_note]
    if sum(map(len, lines)) > TEXT_CHARS_MAX:
        # A long message must not displace the stack.
        lines = [shorten_part(redactor(line[: 2 * TEXT_CHARS_MAX])) for line in lines]
    # A single part contains only the message.
    trace = "".join(lines) if len(lines) > 1 else ""
    message = _text(error)[: 2 * TEXT_CHARS_MAX]
    result = error_result(sequence, type(error).__qualname__, message, start_ns, trace, redactor=redactor)
    if is_logged:
        result.error.message = _clean(scrub_job_error(message, error)[:TEXT_CHARS_MAX])
    with contextlib.suppress(BaseException):
        _tool_errors.explain(result.error, error)
    return result


def stopped_result(sequence: int, kind: str, reason: str, start_ns: int = 0) -> Result:
    """The result of a call that the worker stopped. `start_ns` is 0 if the tool had not begun."""
    result = error_result(sequence, kind, reason, start_ns)
    result.deadline_passed = kind == DEADLINE
    result.not_begun = not start_ns
    return result


def error_result(
    sequence: int,
    kind: str,
    message: str,
    start_ns: int = 0,
    trace: str = "",
    *,
    redactor: Callable[[str], str] = redact,
) -> Result:
    """An error result. Texts are limited to TEXT_CHARS_MAX; of a traceback, the end is kept.

    Secrets are removed: bearer tokens, keys, and values that are named token, secret or password.
    """
    return Result(
        sequence=sequence,
        error=ToolError(
            type=_clean(kind),
            message=_clean(redactor(message[: 2 * TEXT_CHARS_MAX])[:TEXT_CHARS_MAX]),
            traceback=_clean(redactor(trace[-2 * TEXT_CHARS_MAX :])[-TEXT_CHARS_MAX:]),
        ),
        execution_time_us=(time.perf_counter_ns() - start_ns) // 1000 if start_ns else 0,
    )


def too_large_message(subject: str, size: int, limit: int) -> str:
    """The message for a value that exceeds the limit."""
    return f"{subject} has {size} bytes, the limit of a message is {limit}; return less, or use chunks"


def _text(error: BaseException) -> str:
    try:
        return str(error)
    except BaseException as text_error:
        return f"(the exception's text could not be created: {type(text_error).__name__})"


def _clean(text: str) -> str:
    return text.encode(errors="backslashreplace").decode()
