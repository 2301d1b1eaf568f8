"""The children that a retry includes, by the rules of `node/daemon/src/jobs/child_retries.rs`."""

from __future__ import annotations

from collections.abc import Iterator

from snakepit._client._ops.retries import RISKY_CHILD
from snakepit._proto.session_v1_pb2 import RetryRisk
from snakepit._testing import _risks
from snakepit._testing._stored_job import Stored
from snakepit.worker._workflows._cuts import final_failure
from snakepit.worker._workflows._model import NEVER


def find(jobs: _risks.Jobs, job: Stored, from_entry: int) -> tuple[list[Stored], list[RetryRisk]]:
    """The descendants to retry, each after its parent, and the risks that refuse the whole retry."""
    children: list[Stored] = []
    risks = []
    seen = {job.id}
    parents = [(job, from_entry)]
    while parents:
        parent, from_entry = parents.pop()
        for child in _awaited_again(jobs, parent, from_entry):
            if child.id in seen:
                continue
            seen.add(child.id)
            # The parent's cancellation is what this retry undoes.
            is_undone = _was_cancelled_with(child, parent)
            found = [risk.message for risk in _risks.find(jobs, child, 0, checks_ancestors=not is_undone)]
            if child.shown.state == "cancelled" and not is_undone:
                found.append("it was cancelled on purpose")
            if causes := "; ".join(found):
                message = f"its child {child.id} would have to run again, which is risky ({causes})"
                risks.append(RetryRisk(kind=RISKY_CHILD, job=child.id, message=message))
            else:
                children.append(child)
                parents.append((child, 0))
    return children, risks


def _awaited_again(jobs: _risks.Jobs, parent: Stored, from_entry: int) -> Iterator[Stored]:
    if parent.is_open and not from_entry:
        return
    outline = _risks.Outline(parent)
    cut = from_entry or final_failure(outline.entries) or NEVER
    submitted = {id_ for it in outline.operations if it.number < cut for id_ in outline.children[it.key]}
    failures = {
        end.key
        for end in outline.entries
        if end.number >= cut and (end.has_failed or outline.outcomes[end.key] == "timeout")
    }
    for wait in outline.operations:
        if wait.kind != "jobs" and (wait.kind, wait.name) != ("step", "result"):
            continue
        is_dropped = wait.key in failures and wait.name == "result"
        if not is_dropped and outline.outcomes[wait.key]:
            continue
        for child_id in sorted(submitted.intersection(outline.observed[wait.key])):
            name, _, session_id = child_id.partition("@")
            child = jobs.get((session_id, name))
            # A later job may have taken the child's name.
            if child is None or child.first_submitted > (outline.pins.get((wait.key, child_id)) or NEVER):
                continue
            has_failed = child.shown.state in ("failed", "cancelled")
            if (is_dropped and has_failed) or _was_cancelled_with(child, parent):
                yield child


def _was_cancelled_with(child: Stored, parent: Stored) -> bool:
    return child.shown.state == parent.shown.state == "cancelled" and child.ended > parent.ended
