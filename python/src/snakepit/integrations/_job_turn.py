"""What the frameworks have in common when a job runs one turn of a chat."""

from __future__ import annotations

import uuid
from typing import Any, Final

from snakepit._running import workflow_body
from snakepit._tools._durable import current_job, shared_key

INTERRUPTED: Final = "The tool call was interrupted. It may or may not have taken effect."
_UNANSWERED_CHARS_MAX: Final = 10_000
_OMITTED: Final = "[Files and any further text are omitted, because this turn failed.]"


def turn_key() -> str:
    """A key that all attempts of the current job share. Outside a job, every turn is new."""
    if (body := workflow_body.get()) is not None:
        body.refuse("a workflow can't record a chat turn", "run the turn in a @durable tool, and submit that")
    return shared_key() if current_job(default=None) else uuid.uuid4().hex


def is_stopped() -> bool:
    """Whether the current job was asked to stop."""
    job = current_job(default=None)
    return job is not None and job.stopped


def abridge(content: Any) -> str | None:
    """A short version of a failed turn's question or tool result, or None if the content can stay.

    A provider may have refused that content, and would then refuse every later turn too. `content` is a text
    or a list of parts. A part counts as a file unless it is a string or a dict with `text`.
    """
    parts = content if isinstance(content, list) else [content]
    texts = [it.get("text") if isinstance(it, dict) else it for it in parts]
    text = "\n".join(it for it in texts if isinstance(it, str))
    short = f"{text[:_UNANSWERED_CHARS_MAX]}\n{_OMITTED}"
    has_files = not all(isinstance(it, str) for it in texts)
    return short if has_files or (len(text) > _UNANSWERED_CHARS_MAX and text != short) else None


def remainder(text: str, start: str) -> str:
    """What follows `start` in `text`, or nothing if the text starts differently."""
    return text[len(start) :] if text.startswith(start) else ""
