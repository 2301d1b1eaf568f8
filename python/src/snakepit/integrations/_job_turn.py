"""What the frameworks have in common when a job runs one turn of a chat."""

from __future__ import annotations

import uuid
from typing import Final

from snakepit._running import workflow_body
from snakepit._tools._durable import current_job, shared_key

INTERRUPTED: Final = "The tool call was interrupted. It may or may not have taken effect."


def turn_key() -> str:
    """A key that all attempts of the current job share. Outside a job, every turn is new."""
    if (body := workflow_body.get()) is not None:
        body.refuse("a workflow can't record a chat turn", "run the turn in a @durable tool, and submit that")
    return shared_key() if current_job(default=None) else uuid.uuid4().hex


def is_stopped() -> bool:
    """Whether the current job was asked to stop."""
    job = current_job(default=None)
    return job is not None and job.stopped


def remainder(text: str, start: str) -> str:
    """What follows `start` in `text`, or nothing if the text starts differently."""
    return text[len(start) :] if text.startswith(start) else ""
