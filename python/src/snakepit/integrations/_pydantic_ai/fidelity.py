"""The one place that decides what happens when a replay can't equal the original run."""

from __future__ import annotations

from snakepit._running import warn_once, workflow_body
from snakepit._tools._durable import mark_final
from snakepit.errors import Refused


def cannot_replay(problem: str, *, hint: str, loses_state: bool = False) -> None:
    """Block a workflow. Fail another job if it would certainly lose some of its state, and otherwise warn.

    Warnings go to the node's log, so `problem` must not quote any values.
    """
    if (body := workflow_body.get()) is not None:
        body.refuse(f"the agent can't be replayed: {problem}", hint)
    if loses_state:
        raise mark_final(Refused(f"the agent can't be replayed: {problem}", hint=hint))
    warn_once(f"a retry of the agent may differ from its first run: {problem}; hint: {hint}")
