"""The journals of workflows in memory, with their waits and questions. The engine is the worker's own."""

from __future__ import annotations

import functools
import json
import sys
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from snakepit import errors
from snakepit._proto import session_v1_pb2 as sessions
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._proto.events_v1_pb2 import JobEntryRecorded
from snakepit._running import workflow_body
from snakepit._testing import _access, _commits
from snakepit._values._codec import type_name
from snakepit.worker._workflows._libraries import explain_io

# The defaults of a node.
_ENTRIES_MAX: Final = 10_000
_BYTES_MAX: Final = (4 << 20) + (32 << 10)
_IO_EVENTS: Final = frozenset(
    ("socket.connect", "socket.getaddrinfo", "socket.sendto", "subprocess.Popen", "os.system")
)


@dataclass
class Wait:
    """An open wait. `position` is the id of a question."""

    entry: JobEntryRecorded
    position: int
    answer: sessions.WaitEvent | None = None

    def question(self, submitter: str) -> sessions.Question:
        """Its question. An empty glob stands for `exclude_submitter`."""
        globs = self.entry.wait.by
        return sessions.Question(
            id=self.position,
            value=sessions.StepResult.FromString(self.entry.arguments),
            by=filter(None, globs),
            deadline_ms=self.entry.deadline_ms,
            excluded_submitter=submitter if "" in globs else None,
        )


@dataclass
class Journal:
    """The state of one workflow. Its events have no times, because the test's clock stands still."""

    entries: list[sessions.JournalEntry] = field(default_factory=list)
    retries: dict[int, sessions.JournalEntry] = field(default_factory=dict)
    waits: dict[int, Wait] = field(default_factory=dict)
    stop: sessions.WaitEvent | None = None
    is_stop_delivered: bool = False
    is_retried: bool = False

    def load(self) -> sessions.LoadJournalResponse:
        """The parts of the response that don't depend on the job."""
        return sessions.LoadJournalResponse(
            entries=[*self.entries, *self.retries.values()],
            open_waits=self.waits,
            is_retried=self.is_retried,
            is_stopped=self.stop is not None,
            entries_max=_ENTRIES_MAX,
            bytes_max=_BYTES_MAX,
        )

    def append(self, entry: JobEntryRecorded, position: int, changed: Mapping[str, sessions.Changed]) -> None:
        """Add an entry, and open or close its wait."""
        self.is_retried = False
        self.retries.pop(entry.start, None)
        self.waits.pop(entry.start, None)
        if entry.phase == "stop":
            self.is_stop_delivered = True
        elif entry.phase == "restart":
            pending_stop = None if self.is_stop_delivered else self.stop
            vars(self).update(vars(Journal(stop=pending_stop)))
        elif entry.phase == "cut":
            self._cut(entry.start)
        entry.number = 0 if entry.phase == "retry" else len(self.entries) + 1
        stored = sessions.JournalEntry(entry=entry.SerializeToString(), changed=changed)
        if entry.phase == "retry":
            self.retries[entry.start] = stored
        else:
            self.entries.append(stored)
        if entry.HasField("wait"):
            self.waits[entry.number or entry.start] = Wait(entry, position)

    def _cut(self, start: int) -> None:
        if start:
            self.waits = {number: wait for number, wait in self.waits.items() if number < start}
            stops = [entry.number for entry in self.remaining() if entry.phase == "stop"]
            if self.is_stop_delivered and stops[-1] >= start:
                self.stop = None
                self.is_stop_delivered = False
        self.retries = {number: retry for number, retry in self.retries.items() if number in self.waits}

    def remaining(self) -> list[JobEntryRecorded]:
        """The entries that a cut can still drop."""
        kept: list[JobEntryRecorded] = []
        for stored in self.entries:
            entry = JobEntryRecorded.FromString(stored.entry)
            if entry.phase == "cut":
                kept = [it for it in kept if not 0 < entry.start <= it.number]
            elif entry.phase != "restart":
                kept.append(entry)
        return kept

    def polled_jobs(self) -> list[str]:
        """The ids of the jobs in other sessions whose results it still waits for."""
        entries = self.remaining()
        ended = {entry.start for entry in entries if entry.phase == "end"}
        polls = (it for it in entries if (it.phase, it.kind, it.operation) == ("start", "step", "result"))
        states = (json.loads(it.state.partition(b"\n")[0]) for it in polls if it.number not in ended)
        return [job_id for state in states for job_id in state.get("jobs", ())]

    def has_backoff(self) -> bool:
        """Whether a step waits for its next try."""
        return any(JobEntryRecorded.FromString(retry.entry).outcome for retry in self.retries.values())

    def poll(
        self, cursors: Mapping[int, int], find: Callable[[Wait, int], sessions.WaitEvent | None]
    ) -> list[sessions.WaitEvent]:
        """The events that end these waits, in order. `find` looks for signals and for the ends of jobs."""
        events = []
        for start, cursor in cursors.items():
            wait = self.waits[start]
            if (event := wait.answer if wait.entry.kind == "ask" else find(wait, cursor)) is not None:
                event.start = start
                events.append(event)
        return sorted(events, key=lambda event: (event.position, event.start))

    def questions(self, submitter: str) -> list[sessions.Question]:
        """The open questions."""
        return [wait.question(submitter) for wait in self._asking()]

    def answer(
        self, request: sessions.AnswerJobRequest, principal: str, submitter: str, position: int
    ) -> None:
        """Answer a question. Raises Refused or Denied."""
        wait = next((wait for wait in self._asking() if wait.position == request.question), None)
        if wait is None or (self.stop is not None and not self.is_stop_delivered):
            raise errors.Refused(
                f"question {request.question} is not open", hint="see job.status().questions"
            )
        question = wait.question(submitter)
        if not may_answer(question, principal):
            audience = " or ".join(question.by)
            if question.HasField("excluded_submitter"):
                audience += f" and excludes its submitter {submitter!r}"
            problem = f"the question is for {audience}, but the caller is {principal!r}"
            raise errors.Denied(problem, hint="use session.with_options(principal=…).job(name)")
        wait.answer = sessions.WaitEvent(position=position, principal=principal, value=request.value)

    def _asking(self) -> Iterator[Wait]:
        return (wait for wait in self.waits.values() if wait.entry.kind == "ask" and wait.answer is None)


def may_answer(question: sessions.Question, principal: str) -> bool:
    """The rule of `OpenWait::accepts_answer` in the state machine."""
    matching = [by for by in question.by if _access.matches(by, principal)]
    if not question.HasField("excluded_submitter"):
        return bool(matching)
    submitter = question.excluded_submitter
    if _is_within(principal, submitter) or _is_within(submitter, principal):
        return False
    user = submitter.partition("/")[0]
    return any(_is_within(by, user) or not _is_within(principal, user) for by in matching)


def _is_within(name: str, parent: str) -> bool:
    return f"{name}/".startswith(f"{parent}/")


def signals(
    session: _commits.Stored, name: str, by: str, after: int, since: int
) -> Iterator[pb.VariableHistoryEntry]:
    """The writes after a position that can end a wait. A deleted variable counts only after `since`."""
    variable = session.variables.get(name)
    for variable_id, versions in session.history.items():
        if variable_id.rpartition("_")[0] != f"var_{name}":
            continue
        is_current = variable is not None and variable.id == variable_id
        for version in versions:
            is_new = version.position > (after if is_current else max(after, since))
            is_chosen = by == "*" or version.update_type != "rollback"
            if (
                is_new
                and is_chosen
                and _access.matches(by, version.cause.principal)
                and type_name(version.value) != "null"
            ):
                yield version


def signal_event(
    session: _commits.Stored, name: str, version: pb.VariableHistoryEntry, job: sessions.Job
) -> sessions.WaitEvent:
    """How a write ends a job's wait."""
    variable = session.variables.get(name)
    cause = pb.ChangeCause(principal=job.principal, tool=job.tool)
    if variable is not None and not _access.allows(variable, "read", cause):
        refusal = f"the job may not read {name}"
        return sessions.WaitEvent(position=version.position, refusal=refusal, refusal_kind="denied")
    shown = _commits.shown_version(session, version)
    value = sessions.StepResult(value=shown.value, binary_value=shown.binary_value)
    return sessions.WaitEvent(position=version.position, value=value)


@functools.cache
def reject_io_in_workflows() -> None:
    """Block any workflow whose own function opens a connection or starts a process. This can't be undone."""

    def check(event: str, _arguments: object) -> None:
        if event in _IO_EVENTS and (body := workflow_body.get()) is not None:
            problem = f"the workflow's function calls {event}, which every replay would repeat"
            body.refuse(*explain_io(problem, "move that into a step"))

    sys.addaudithook(check)
