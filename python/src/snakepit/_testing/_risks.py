"""The risks of a retry by the rules of `node/daemon/src/jobs/risks.rs`, except for schedules."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from snakepit._proto.events_v1_pb2 import JobEntryRecorded
from snakepit._proto.session_v1_pb2 import RetryRisk
from snakepit._testing._stored_job import Stored
from snakepit.worker._workflows._cuts import final_failure
from snakepit.worker._workflows._journal import _decode
from snakepit.worker._workflows._model import NEVER, Entry
from snakepit.worker._workflows._requests import READS

Jobs = Mapping[tuple[str, str], Stored]

_READS: Final = (*READS.values(), "stopped")
_OVERWRITES: Final = ("set", "delete")
# By kind and outcome.
_RESTARTED_WAITS: Final = {
    ("timer", ""): "timer",
    ("timer", "ok"): "timer",
    ("signal", ""): "wait for a signal",
    ("signal", "timeout"): "wait for a signal",
    ("jobs", "timeout"): "wait for a job",
    **{("ask", outcome): "wait for an answer" for outcome in ("", "timeout", "cancelled")},
}


class Outline:
    """The entries of a journal that still count. The other attributes are by the keys of operations."""

    def __init__(self, job: Stored) -> None:
        self.entries: list[Entry] = []
        self.children: dict[str, list[str]] = {}
        self.observed: dict[str, list[str]] = {}
        # By key and job id: the position of the job that a wait is for, or 0.
        self.pins: dict[tuple[str, str], int] = {}
        remaining = {entry.number for entry in job.journal.remaining()}
        for stored in job.journal.entries:
            entry = _decode(stored)
            self._add_jobs(entry, JobEntryRecorded.FromString(stored.entry), job.shown.session_id)
            if entry.number in remaining:
                self.entries.append(entry)
        self.outcomes = {entry.key: _outcome(entry) for entry in self.entries}
        self.operations = [entry for entry in self.entries if entry.kind and not entry.start]

    def _add_jobs(self, entry: Entry, stored: JobEntryRecorded, session_id: str) -> None:
        children = self.children.setdefault(entry.key, [])
        observed = self.observed.setdefault(entry.key, [])
        children += [f"{name}@{session_id}" for name in stored.children]
        observed += [f"{name}@{session_id}" for name in stored.wait.jobs]
        self.pins.update({(entry.key, f"{name}@{session_id}"): at for name, at in stored.wait.jobs.items()})
        (children if entry.kind == "relay" else observed).extend(entry.jobs)

    def may_observe(self, entry: Entry, job_id: str) -> bool:
        """Whether an entry's operation may await, read or control a job."""
        return job_id in self.observed[entry.key] or (entry.kind, entry.name) == ("session", "jobs")

    def has_had_effect(self, entry: Entry) -> bool:
        """Whether an operation has done something that must not happen twice."""
        is_step = entry.kind == "step" and not (entry.name == "result" and self.observed[entry.key])
        is_write = entry.kind == "session" and entry.name not in (*_READS, *_OVERWRITES)
        return (is_step or is_write or entry.kind in ("relay", "ask")) and self.outcomes[entry.key] == "ok"


def find(jobs: Jobs, job: Stored, from_entry: int, *, checks_ancestors: bool = True) -> Iterator[RetryRisk]:
    """The risks of a rerun from this entry, or with 0 of a plain retry."""
    if checks_ancestors and (risk := _of_ancestors(jobs, job)) is not None:
        yield risk
    if (later := _later_job(jobs, job)) is not None:
        message = f"the job {later.id} may have superseded it"
        yield RetryRisk(kind="superseded", job=later.id, message=message)
    if not job.is_open and job.has_started and not job.is_repeatable:
        yield RetryRisk(kind="effect", message="it has started, and isn't declared safe to repeat")
    outline = Outline(job)
    if cut := from_entry or (0 if job.is_open else final_failure(outline.entries)):
        yield from _of_cut(jobs, outline, cut)


def _later_job(jobs: Jobs, job: Stored) -> Stored | None:
    """A serial job that has overtaken it."""
    if not job.is_serial or not job.first_ended:
        return None
    for other in jobs.values():
        is_in_line = other.is_serial and other.shown.session_id == job.shown.session_id
        has_begun = other.shown.attempt or (other.is_open and other.turn and not job.is_open)
        is_later = job.has_started or other.first_submitted > job.first_submitted
        outlasts_end = (other.ended or NEVER) > job.first_ended
        if other is not job and is_in_line and has_begun and is_later and outlasts_end:
            return other
    return None


def _of_cut(jobs: Jobs, outline: Outline, cut: int) -> list[RetryRisk]:
    risks = []
    has_read = False
    for entry in outline.entries:
        has_read |= entry.kind == "session" and entry.name in _READS
        if entry.number >= cut and _outcome(entry) == "unstorable":
            message = f"{entry.name} (entry {entry.start}) has run, and runs again"
            risks.append(RetryRisk(kind="repeat", message=message))
        if entry.number < cut or entry.start or not entry.kind:
            continue
        children = sorted(set(outline.children[entry.key]))
        is_submit = entry.kind != "step" and entry.name == "submit" and children
        is_overwrite = entry.kind == "session" and entry.name in _OVERWRITES and _outcome(entry) == "ok"
        if (has_read and is_overwrite) or (outline.has_had_effect(entry) and not is_submit):
            message = f"{entry.name} (entry {entry.number}) has succeeded, and can happen again"
            risks.append(RetryRisk(kind="repeat", message=message))
        elif wait := _RESTARTED_WAITS.get((entry.kind, outline.outcomes[entry.key])):
            risks.append(
                RetryRisk(kind="wait", message=f"the {wait} (entry {entry.number}) starts again in full")
            )
        elif entry.kind == "signal" and risks:
            message = f"the earlier signal (entry {entry.number}) is delivered again"
            risks.append(RetryRisk(kind="repeat", message=message))
        for child_id in children:
            name, _, session_id = child_id.partition("@")
            child = jobs.get((session_id, name))
            if progress := _progress(child):
                kind = "child" if child is not None and child.is_open else "repeat"
                message = f"its child {child_id} {progress}, and the rerun can submit another"
                risks.append(RetryRisk(kind=kind, job=child_id, message=message))
    return risks


def _progress(child: Stored | None) -> str:
    if child is None:
        return "may have succeeded"
    if child.is_open:
        return "stays open"
    if child.shown.state == "succeeded":
        return "has succeeded"
    outline = Outline(child)
    if any(map(outline.has_had_effect, outline.operations)):
        return "has done part of its work"
    return "may have had an effect" if child.shown.state == "failed" else ""


def _of_ancestors(jobs: Jobs, job: Stored) -> RetryRisk | None:
    relation, reads_journals = "parent", True
    while (submitter := job.parent) is not None:
        parent = jobs.get((submitter.shown.session_id, submitter.shown.name))
        reads_journals &= bool(submitter.journal.entries)
        is_replaced = not job.is_open and (relation == "parent" or job.shown.state != "succeeded")
        subject = f"its {relation} {submitter.id}"
        if parent is None or parent.key != submitter.key:
            gone = RetryRisk(kind="parent", job=submitter.id, message=f"{subject} no longer exists")
            return gone if reads_journals else None
        if parent.shown.state != "succeeded" and _later_job(jobs, parent):
            message = f"{subject} may have been superseded by later work"
            return RetryRisk(kind="superseded", job=parent.id, message=message)
        if reads_journals and (how := _moved_on(parent, job.id, is_outcome_replaced=is_replaced)):
            return RetryRisk(kind="parent", job=parent.id, message=f"{subject} {how}")
        job, relation = parent, "ancestor"
    return None


def _moved_on(parent: Stored, child: str, *, is_outcome_replaced: bool) -> str:
    outline = Outline(parent)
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
        if (entry.kind, entry.name) == ("jobs", "wait_for"):
            gets_outcome = entry.start > 0 and not has_failed_at_result
        if is_outcome_replaced and gets_outcome and outline.may_observe(entry, child):
            return "has seen its outcome, and moved on"
        has_given_up = entry.kind != "timer" and _outcome(entry) in ("timeout", "cancelled")
        if entry.has_failed or has_given_up or entry.phase == "stop":
            return "has moved on after a failure, a timeout or a stop"
    if is_outcome_replaced and _has_acted_after_news(outline, child, since):
        return "may have moved on, because it has waited and then run a step"
    return ""


def _has_acted_after_news(parent: Outline, child: str, since: int) -> bool:
    def is_news(end: Entry) -> bool:
        has_waited = end.kind in ("timer", "signal", "ask") and _outcome(end) == "ok" and end.number > since
        return has_waited or (end.number > submitted and parent.may_observe(end, child))

    submitted = next((it.number for it in parent.operations if child in parent.children[it.key]), 0)
    news = next((end.number for end in parent.entries if end.outcome is not None and is_news(end)), NEVER)
    return any(entry.number > news and parent.has_had_effect(entry) for entry in parent.operations)


def _outcome(entry: Entry) -> str:
    if entry.has_failed:
        return "raised"
    return "" if entry.outcome is None else entry.outcome.status
