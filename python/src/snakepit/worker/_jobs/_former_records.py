"""Reads what open jobs have stored in former forms: step keys, steps for misread tables, journal entries.

These records are events in the hash chain, so they can't be migrated, and a step that isn't found runs again.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING, Any, Final

from snakepit._proto.session_v1_pb2 import PutStepRequest, StepResult
from snakepit._running import has_safe_defaults, warn_once
from snakepit._tools._table_readers import as_before, corrections
from snakepit._values import _models, _tool_values
from snakepit.errors import Invalid
from snakepit.worker._jobs._step_values import ATTRIBUTE_FORMS, StepValues, to_json

if TYPE_CHECKING:
    from snakepit.worker._calls._invocation import Invocation

_MARKER: Final = "read its tables exactly"
_MARKER_KEY: Final = hashlib.sha256(_MARKER.encode()).digest()


# --- step keys ---


def digests(values: StepValues, positional: tuple[Any, ...], named: dict[str, Any]) -> set[bytes]:
    """The other keys under which a step without `each_call` may be stored.

    They differ from its current key only if an argument has objects of an SDK.
    """
    found = set()
    for forms in ((_dumped_form, _dumped_form), ATTRIBUTE_FORMS):
        with contextlib.suppress(Invalid):
            found.add(values.digest_with(forms, positional, named))
    return found


def _dumped_form(value: Any) -> Any:
    """For keys that have the null fields, ids and timestamps of messages."""
    if not _models.is_api_model(value.__class__):
        return None
    # If this fails, the step had no such key.
    with contextlib.suppress(Exception):
        return to_json(value.model_dump(warnings=False), None)
    return None


# --- steps that were stored for a table as its library guessed it ---
#
# The guess changes some cells. A step is found by its arguments, and any of those may be computed from such a
# cell. So a job of 0.10.0 that stores steps for a corrected table stores a marker first, and one that has
# steps without the marker goes on with the table of 0.9.0. A workflow needs no marker: it blocks if a step's
# arguments differ. Nor does a job with safe defaults, which can't be that old.


def read_arguments(invocation: Invocation, convert: Callable[[], dict[str, Any]]) -> dict[str, Any]:
    """The arguments of a job, which `convert` returns. Raises Invalid."""
    if has_safe_defaults():
        return convert()
    found: list[str] = []
    try:
        arguments = _convert(convert, found)
    except Invalid:
        if not found or not _began_with_misread_tables(invocation, found):
            raise
    else:
        if not found or not _began_with_misread_tables(invocation, found):
            return arguments
    subject = f"a table in the arguments of {invocation.call.tool} "
    message = (
        f"{subject}is misread as in 0.9.0, because the job has stored steps for it: {found[0]}; "
        "hint: check what the job has done"
    )
    warn_once(message)
    invocation.note_loss(message, subject)
    with as_before():
        return convert()


def explain_block(invocation: Invocation, reason: str) -> str:
    """The reason why a workflow is blocked, with the corrected tables that may have caused that."""
    if not (parts := invocation.steps.trail.corrected_tables):
        return reason
    problem, _, hint = reason.partition("; hint: ")
    return (
        f"{problem}; a table in its arguments is now read exactly, which 0.9.0 and earlier didn't do: "
        f"{parts}; hint: if one of those began the job, check what it has done, and then cancel it or use "
        f"`snakepit job retry --from STEP`{hint and '; otherwise, '}{hint}"
    )


def _convert(convert: Callable[[], dict[str, Any]], found: list[str]) -> dict[str, Any]:
    token = corrections.set(found)
    try:
        return convert()
    finally:
        corrections.reset(token)


def _began_with_misread_tables(invocation: Invocation, found: list[str]) -> bool:
    """Whether the job has stored steps without the marker. If not, this prepares the marker."""
    stored = invocation.steps.stored
    if invocation.entry.is_workflow:
        invocation.steps.trail.corrected_tables = found[0]
    elif stored.is_counted and stored.has_earlier_steps:
        # This is rare enough to block an event loop.
        return invocation.callbacks.session(invocation)._sender.run(stored.get(_MARKER_KEY)) is None
    elif stored.is_counted:
        result = StepResult(value=_tool_values.encode(True)[0])
        stored.marker = PutStepRequest(digest=_MARKER_KEY, step=_MARKER, result=result)
    return False


# --- journal entries that have a step's arguments in full, instead of their digests ---


def argument_differences(
    stored: bytes, forms: Mapping[str, Any], trimmed: Callable[[str], Any], ignored: Collection[str]
) -> list[str] | None:
    """The arguments that differ from the stored JSON. None if the entry has none, because they were large.

    `forms` has the JSON of each argument, and `trimmed` returns it without the fields at their defaults.
    """
    recorded = json.loads(stored or b"null")
    if not isinstance(recorded, dict):
        return None

    def fits(name: str) -> bool:
        if name not in recorded or name not in forms:
            return False
        return _extends(recorded[name], trimmed(name)) and _extends(forms[name], recorded[name])

    return [name for name in sorted({*recorded, *forms}) if name not in ignored and not fits(name)]


def _extends(larger: Any, smaller: Any) -> bool:
    """Whether two JSON values are equal, except that the maps in the first may have more keys."""
    if isinstance(larger, dict) and isinstance(smaller, dict):
        return all(key in larger and _extends(larger[key], item) for key, item in smaller.items())
    if isinstance(larger, list) and isinstance(smaller, list):
        return len(larger) == len(smaller) and all(map(_extends, larger, smaller))
    return type(larger) is type(smaller) and bool(larger == smaller)
