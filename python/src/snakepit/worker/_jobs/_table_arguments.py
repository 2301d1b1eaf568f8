"""Keeps a job from repeating its steps because the tables in its arguments are now read correctly.

0.9.0 and earlier changed some cells. A step is found by its arguments, and any of those may be computed from
such a cell. So a job that stores steps for a corrected table stores a marker first, and one that has steps
without the marker goes on with the table that it began with. A workflow needs no marker: it blocks if a
step's arguments differ.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Any, Final

from snakepit._proto.session_v1_pb2 import PutStepRequest, StepResult
from snakepit._running import warn_once
from snakepit._tools._table_readers import Corrections, as_before, corrections
from snakepit._values import _tool_values
from snakepit.errors import Invalid
from snakepit.worker._calls._invocation import Invocation

_STEP: Final = "read its tables exactly"
_STEP_KEY: Final = hashlib.sha256(_STEP.encode()).digest()


def read(invocation: Invocation, convert: Callable[[], dict[str, Any]]) -> dict[str, Any]:
    """The arguments of a job, which `convert` returns. Raises Invalid."""
    found = Corrections()
    try:
        arguments = _convert(convert, found)
    except Invalid:
        if not found.parts or not _began_with_misread_tables(invocation, found):
            raise
    else:
        if not found.parts or not _began_with_misread_tables(invocation, found):
            return arguments
    subject = f"a table in the arguments of {invocation.call.tool} "
    message = (
        f"{subject}is misread as in 0.9.0, because the job has stored steps for it: {found.parts[0]}; "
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


def _convert(convert: Callable[[], dict[str, Any]], found: Corrections) -> dict[str, Any]:
    token = corrections.set(found)
    try:
        return convert()
    finally:
        corrections.reset(token)


def _began_with_misread_tables(invocation: Invocation, found: Corrections) -> bool:
    """Whether an earlier release has stored steps of the job. If not, this prepares the marker."""
    stored = invocation.steps.stored
    if invocation.entry.is_workflow:
        invocation.steps.trail.corrected_tables = found.parts[0]
    elif stored.is_counted and stored.has_earlier_steps:
        # This is rare enough to block an event loop.
        return invocation.callbacks.session(invocation)._sender.run(stored.get(_STEP_KEY)) is None
    elif stored.is_counted:
        result = StepResult(value=_tool_values.encode(True)[0])
        stored.marker = PutStepRequest(digest=_STEP_KEY, step=_STEP, result=result)
    return False
