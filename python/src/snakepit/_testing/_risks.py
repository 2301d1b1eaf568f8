"""The risks of a retry in memory, by the rules of `node/daemon/src/jobs/risks.rs`."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import Any, Final

from snakepit._proto.events_v1_pb2 import JobEntryRecorded
from snakepit._proto.session_v1_pb2 import RetryRisk, StepResult
from snakepit._testing._stored_job import Stored
from snakepit.worker._workflows._cuts import final_failure
from snakepit.worker._workflows._journal import _decode
from snakepit.worker._workflows._model import NEVER, Entry

Jobs = Mapping[tuple[str, str], Stored]

_WRITES: Final = ("add", "extend", "pop_last", "submit", "commit", "transact")
# By kind and outcome.
_RESTARTED_WAITS: Final = {
    ("timer", ""): "timer",
    ("timer", "ok"): "timer",
    ("signal", ""): "wait for a signal",
    ("signal", "timeout"): "wait for a signal",
    ("jobs", "timeout"): "wait for a job",
    **{("ask", outcome): "wait for an answer" for outcome in ("", "timeout", "cancelled")},
}


class _Outline:
    """The entries of a journal that still count. The other attributes are by the keys of operations."""

    def __init__(self, job: Stored) -> None:
        self.entries: list[Entry] = []
        self.children: dict[str, list[str]] = {}
        self.observed: dict[str, list[str]] = {}
        remaining = {entry.number for entry in job.journal.remaining()}
        for stored in job.journal.entries:
            entry = _decode(stored)
            self._add_jobs(entry.key, JobEntryRecorded.FromString(stored.entry), job.shown.session_id)
            if entry.number in remaining:
                self.entries.append(entry)
        self.outcomes = {entry.key: _outcome(entry) for entry in self.entries}
        self.operations = [entry for entry in self.entries if entry.kind and not entry.start]

    def _add_jobs(self, key: str, entry: JobEntryRecorded, session_id: str) -> None:
        children = self.children.setdefault(key, [])
        observed = self.observed.setdefault(key, [])
        children += [f"{name}@{session_id}" for name in entry.children]
        observed += [f"{name}@{session_id}" for name in entry.wait.jobs]
        match entry.kind, entry.operation, _arguments(entry):
            case "relay", _, {"session": session, **submits}:
                children += [f"{name}@{session}" for name in submits]
            case "step", "result", {"job": str(job_id)}:
                observed.append(job_id)
            case "step", "cancel", {"names": list(names), **rest}:
                observed += [f"{name}@{rest.get('session', session_id)}" for name in names]
            case ("session", "status", {"name": name, **rest}) | ("step", "stop", {"name": name, **rest}):
                observed.append(f"{name}@{rest.get('session', session_id)}")

    def has_had_effect(self, entry: Entry) -> bool:
        """Whether an operation has done something that must not happen twice."""
        is_step = entry.kind == "step" and not (entry.name == "result" and self.observed[entry.key])
        is_write = entry.kind == "session" and entry.name in _WRITES
        return (is_step or is_write or entry.kind in ("relay", "ask")) and self.outcomes[entry.key] == "ok"


def find(jobs: Jobs, job: Stored, from_entry: int) -> Iterator[RetryRisk]:
    """The risks of a rerun from this entry, or with 0 of a plain retry."""
    yield from _of_ancestors(jobs, job, "parent")
    outline, has_read = _Outline(job), False
    for entry in outline.operations:
        if not 0 < from_entry <= entry.number:
            continue
        children = sorted(set(outline.children[entry.key]))
        is_submit = entry.kind != "step" and entry.name == "submit" and children
        has_read |= entry.kind == "session" and entry.name in ("get", "get_many")
        is_update = has_read and (entry.kind, entry.name, _outcome(entry)) == ("session", "set", "ok")
        if is_update or (outline.has_had_effect(entry) and not is_submit):
            message = f"{entry.name} (entry {entry.number}) has succeeded, and can happen again"
            yield RetryRisk(kind="repeat", message=message)
        elif wait := _RESTARTED_WAITS.get((entry.kind, outline.outcomes[entry.key])):
            yield RetryRisk(kind="wait", message=f"the {wait} (entry {entry.number}) starts again in full")
        for child_id in children:
            name, _, session_id = child_id.partition("@")
            child = jobs.get((session_id, name))
            if progress := _progress(child):
                kind = "child" if child is not None and child.is_open else "repeat"
                message = f"its child {child_id} {progress}, and the rerun can submit another"
                yield RetryRisk(kind=kind, job=child_id, message=message)


def _progress(child: Stored | None) -> str:
    if child is None:
        return "may have succeeded"
    if child.is_open:
        return "stays open"
    if child.shown.state == "succeeded":
        return "has succeeded"
    outline = _Outline(child)
    if any(map(outline.has_had_effect, outline.operations)):
        return "has done part of its work"
    return "may have had an effect" if child.shown.state == "failed" else ""


def _of_ancestors(jobs: Jobs, job: Stored, relation: str) -> Iterator[RetryRisk]:
    if job.parent is None or not job.parent.journal.entries:
        return
    parent = jobs.get((job.parent.shown.session_id, job.parent.shown.name))
    is_outcome_replaced = not job.is_open and (relation == "parent" or job.shown.state != "succeeded")
    if parent is None or parent.key != job.parent.key:
        how = "no longer exists"
    elif not (how := _moved_on(parent, job.id, is_outcome_replaced=is_outcome_replaced)):
        yield from _of_ancestors(jobs, parent, "ancestor")
        return
    yield RetryRisk(kind="parent", job=job.parent.id, message=f"its {relation} {job.parent.id} {how}")


def _moved_on(parent: Stored, child: str, *, is_outcome_replaced: bool) -> str:
    outline = _Outline(parent)
    keys = {key for key, ids in (*outline.children.items(), *outline.observed.items()) if child in ids}
    since = max((entry.number for entry in outline.operations if entry.key in keys), default=0)
    if not since and keys:
        return "was rerun without it"
    if not since and _decode(parent.journal.entries[0]).phase == "restart":
        return "has begun another round"
    if parent.shown.state == "cancelled":
        return "was cancelled"
    cut = final_failure(outline.entries) if parent.shown.state == "failed" else NEVER
    if not cut:
        return "has moved on, and then failed"
    has_failed_at_result = any(end.kind == "jobs" and end.number >= cut for end in outline.entries)
    for entry in outline.entries:
        if not since <= entry.number < cut:
            continue
        gets_outcome = entry.outcome is not None or parent.is_open
        if entry.name == "wait_for":
            gets_outcome = entry.start > 0 and not has_failed_at_result
        if is_outcome_replaced and gets_outcome and child in outline.observed[entry.key]:
            return "has seen its outcome, and moved on"
        has_given_up = entry.kind != "timer" and _outcome(entry) in ("timeout", "cancelled")
        if entry.has_failed or has_given_up or entry.phase == "stop":
            return "has moved on after a failure, a timeout or a stop"
    if is_outcome_replaced and _has_acted_after_news(outline, child, since):
        return "may have moved on, because it has waited and then run a step"
    return ""


def _has_acted_after_news(parent: _Outline, child: str, since: int) -> bool:
    def is_news(end: Entry) -> bool:
        is_wait = end.kind in ("timer", "signal", "ask") or end.name == "jobs"
        return (is_wait and _outcome(end) == "ok" and end.number > since) or child in parent.observed[end.key]

    news = next((end.number for end in parent.entries if end.outcome is not None and is_news(end)), NEVER)
    return any(entry.number > news and parent.has_had_effect(entry) for entry in parent.operations)


def _outcome(entry: Entry) -> str:
    if entry.has_failed:
        return "raised"
    return "" if entry.outcome is None else entry.outcome.status


def _arguments(entry: JobEntryRecorded) -> Any:
    try:
        return json.loads(StepResult.FromString(entry.arguments).value.value)
    except ValueError:
        return None
