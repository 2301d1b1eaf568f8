"""Tracks the other sessions that a job's steps have read, when the job is no workflow.

The node applies those sessions' read rules to a stored result, and encrypts it with their subjects' keys.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from snakepit._client._scope import Steps
from snakepit._proto.session_v1_pb2 import StepResult
from snakepit._tools._durable import mark_final
from snakepit.errors import Refused
from snakepit.worker._calls._step_runs import StepRun, StepRuns, enclosing_steps

# Part of the node's refusal to return a result whose key is gone.
_ERASED: Final = "has been erased since"


def note(session_ids: Iterable[str]) -> None:
    """Attribute reads to the calling steps."""
    for run in enclosing_steps():
        run.sources.update(session_ids)


def of_result(run: StepRun, result: StepResult) -> list[str]:
    """The sources to store with a result. None reveals nothing, so it may outlive an erasure."""
    return [] if result.value.value == b"null" and not result.binary_value else sorted(run.sources)


def load(runs: StepRuns, key: bytes) -> Steps[StepResult | None]:
    """A stored result. The steps around the caller inherit its sources.

    If it was erased, the attempt fails even if the tool catches the error. Otherwise, the tool would take a
    finished step for a failed one, and could have its effect again in a fallback.
    """
    try:
        result = yield from runs.stored.get(key)
    except Refused as error:
        if _ERASED in error.message:
            runs.refusal, runs.has_failed = mark_final(error), True
        raise
    note(runs.stored.sources.get(key, ()))
    return result
