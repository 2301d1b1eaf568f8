"""What `wait_for` asks of a job or a workflow, and what both say about the writes that they skip."""

from __future__ import annotations

from typing import Final, NamedTuple

SKIPPED: Final = (
    "has skipped a write that an earlier job consumed; "
    "hint: for a flag that many jobs wait for, use wait_for(…, shared=True)"
)


def default_warning(name: str) -> str:
    """The warning of a job whose wait has skipped a write, and then returned its default."""
    return f"the wait for variable {name} has returned its default, and the job {SKIPPED}"


class SignalWait(NamedTuple):
    """A wait for a variable. Unless `shared`, it skips what was consumed before its job was submitted."""

    name: str
    by: str
    timeout_ms: int
    default: object
    shared: bool
