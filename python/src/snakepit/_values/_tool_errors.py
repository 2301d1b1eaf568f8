"""Writes and reads the messages of exceptions in tools. The schema says why the field `kind` needs care."""

from __future__ import annotations

from typing import Final

from snakepit import _hidden_modules
from snakepit._proto.snakepit_bridge_pb2 import ToolError as Message
from snakepit._values import _library_errors
from snakepit._values._redaction import redact
from snakepit.errors import ToolError

HINT_CHARS_MAX: Final = 16 * 1024
# The details of an error in the arguments, after which the tool did not start.
REJECTED_ARGUMENTS: Final = {"stage": "arguments"}
# Errors of code that works in a script, but not on a slot's thread.
_THREAD_HINTS: Final = {
    "There is no current event loop in thread 'snakepit-slot": "use asyncio.run, or make the tool async",
    "signal only works in main thread": "use a sync tool with thread_sensitive=True to get the main thread",
    "SQLite objects created in a thread": "connect in each call, or set thread_sensitive=True on a sync tool",
}


def explain(message: Message, error: BaseException) -> None:
    """Fill in kind, hint and details. The exception's own attribute `hint` takes precedence over ours."""
    problem = _library_errors.describe(error, message.message)
    own_hint = getattr(error, "hint", "")
    hint = own_hint if isinstance(own_hint, str) and own_hint else problem.hint
    hint = hint or _hidden_modules.explain(error)
    hint = hint or next((advice for text, advice in _THREAD_HINTS.items() if text in message.message), "")
    message.hint = (
        redact(hint[: 2 * HINT_CHARS_MAX])[:HINT_CHARS_MAX].encode(errors="backslashreplace").decode()
    )
    message.kind = problem.kind or message.hint
    message.details.update(problem.details)


def read(message: Message, *, is_only_attempt: bool = False) -> ToolError:
    """The exception for a message of any release."""
    is_kind = message.kind in _library_errors.KINDS
    error = ToolError(
        message.type,
        message.message,
        message.traceback,
        kind=message.kind if is_kind else "",
        hint=message.hint or ("" if is_kind else message.kind),
        details=message.details,
    )
    error.maybe_done = not (is_only_attempt and REJECTED_ARGUMENTS.items() <= error.details.items())
    return error
