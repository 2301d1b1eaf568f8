"""What the outcomes of operations contain, and which errors are no outcome at all."""

from __future__ import annotations

import json
from typing import Any, Final

from snakepit._proto import session_v1_pb2 as pb
from snakepit._values import _tool_values
from snakepit._values._encoding import json_writer
from snakepit._values._known_secrets import HIDDEN, hide_certain, hide_distinctive
from snakepit._values._scrubbing import scrub
from snakepit.errors import DataLoss, Exhausted, SnakepitError, Unavailable
from snakepit.worker._runtime._tracebacks import format_error
from snakepit.worker._workflows import _failures
from snakepit.worker._workflows._failure_filter import credentials
from snakepit.worker._workflows._model import Outcome, Recorded, Retry

# The log shows this much of a value that it doesn't need for a replay.
PREVIEW_BYTES_MAX: Final = 4 << 10
_TRACEBACK_CHARS_MAX: Final = 8 << 10

# The text of JSON arguments in a key.
canonical: Final = json_writer(sort_keys=True, ensure_ascii=False)
# ASCII text, with the keys in their own order.
compact_json: Final = json_writer()


def encode(value: object, name: str = "value") -> pb.StepResult:
    """A value as the log stores it."""
    encoded, payload = _tool_values.encode(value, name=name)
    return pb.StepResult(value=encoded, binary_value=payload or b"")


def failure(error: BaseException, retry: Retry | None = None, *, with_traceback: bool = False) -> Outcome:
    """The outcome for an exception, without known secrets and those of the failed request."""
    stored = _failures.describe(error)
    if with_traceback:
        stored["traceback"] = scrub("".join(format_error(error)))[-_TRACEBACK_CHARS_MAX:]
    summary = f"{type(error).__name__}: {stored['message']}"
    keys = credentials(error)
    data = json.dumps(_hide_secrets(stored, keys))
    summary = _without(keys, summary)[:PREVIEW_BYTES_MAX]
    return Outcome("raised", Recorded(encode(summary), data.encode()), retry=retry)


def _without(keys: set[str], text: str) -> str:
    for key in keys:
        text = text.replace(key, HIDDEN)
    return text


def _hide_secrets(part: Any, keys: set[str], *, is_own: bool = False) -> Any:
    """Clean a part of a stored exception. No guess may change the program's own attributes."""
    if isinstance(part, list | tuple):
        return [_hide_secrets(item, keys, is_own=is_own) for item in part]
    if isinstance(part, str):
        return _without(keys, hide_distinctive(part))
    if not isinstance(part, dict):
        return part
    if is_own and isinstance(part.get("snapshot"), str):
        texts = part.keys() & {"snapshot", "types"}
        return part | {name: _without(keys, hide_certain(part[name])) for name in texts}
    if not (isinstance(part.get("class"), str) and isinstance(part.get("attributes"), dict)):
        return {
            _hide_secrets(name, keys): _hide_secrets(it, keys, is_own=is_own) for name, it in part.items()
        }
    is_own = "is_own" in part
    cleaned = {
        name: _hide_secrets(it, keys, is_own=is_own and name == "attributes") for name, it in part.items()
    }
    for name, encoded in part["attributes"].items():
        is_changed = cleaned["attributes"].get(name) != encoded
        if is_changed and "snapshot" in encoded:
            cleaned.setdefault("incomplete", []).append(name)
        # A nested exception reports its own attributes.
        if is_own and "error" not in encoded and (is_changed or "is_redacted" in encoded):
            cleaned.setdefault("redacted", []).append(name)
    if is_own and (cleaned["args"] != part["args"] or any("is_redacted" in it for it in part["args"])):
        cleaned.setdefault("redacted", []).append("args")
    return cleaned


def exception_of(recorded: Recorded) -> BaseException:
    """The exception of a `failure`."""
    stored = json.loads(recorded.data)
    error = _failures.rebuild(stored)
    if "traceback" in stored:
        vars(error).setdefault("__notes__", []).append(f"Raised in a step:\n{stored['traceback'].rstrip()}")
    for lost in _failures.lost_classes(stored):
        vars(error).setdefault("__notes__", []).append(f"The workflow {lost.explain()}")
    return error


def is_transient(error: BaseException) -> bool:
    """Whether a request has failed because of the cluster's condition, and not because of what it asked."""
    if not isinstance(error, SnakepitError):
        return False
    is_overloaded = isinstance(error, Exhausted) and error.reason not in ("too_large", "full")
    is_internal = type(error) is SnakepitError
    return error.maybe_done or is_overloaded or is_internal or isinstance(error, Unavailable | DataLoss)
