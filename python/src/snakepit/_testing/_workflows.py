"""Answers the requests of workflows in memory, and finds out when they wake. Hold the memory's lock."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator, Mapping

from snakepit import errors
from snakepit._proto import session_v1_pb2 as sessions
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._proto.events_v1_pb2 import JobEntryRecorded
from snakepit._testing._journals import Wait, reject_io_in_workflows, signal_event, signals
from snakepit._testing._memory import Memory
from snakepit._testing._stored_job import Stored


class Workflows:
    """`jobs` has the current job of each session and name. `now_ms` is the cluster's clock."""

    def __init__(
        self, memory: Memory, jobs: Mapping[tuple[str, str], Stored], now_ms: Callable[[], int]
    ) -> None:
        self._memory = memory
        self._jobs = jobs
        self._now_ms = now_ms
        # The jobs that workflows refer to, by the position of their submit.
        self._pinned: dict[int, Stored] = {}
        # The position at which each write was first consumed, by its own position.
        self._consumed: dict[int, int] = {}

    def load(self, job: Stored, rules: pb.Durable) -> sessions.LoadJournalResponse:
        """The whole journal."""
        reject_io_in_workflows()
        response = job.journal.load()
        response.seed = job.key.encode()
        response.now_ms = self._now_ms()
        response.retries = job.submit.retries if job.submit.HasField("retries") else rules.retries
        if job.submit.HasField("retry_delay_ms"):
            response.retry_delay_ms = job.submit.retry_delay_ms
        return response

    def append(
        self, job: Stored, request: sessions.AppendJournalRequest, changed: Mapping[str, sessions.Changed]
    ) -> sessions.AppendJournalResponse:
        """Add the entries of a request whose changes have been committed."""
        entries = [JobEntryRecorded.FromString(entry) for entry in request.entries]
        for submit in request.commit.submits:
            entries[-1].children[submit.name] = self._pin(job, submit.name)
        for entry in entries:
            for name, position in dict(entry.wait.jobs).items():
                latest = self._jobs.get((job.shown.session_id, name))
                if not position or (latest is not None and position in latest.retried):
                    entry.wait.jobs[name] = self._pin(job, name)
            if (entry.kind, entry.outcome) == ("signal", "ok"):
                self.consume(entry.event)
            job.journal.append(entry, next(self._memory.positions), changed if entry is entries[-1] else {})
        return sessions.AppendJournalResponse(last=job.journal.entries[-1])

    def consume(self, write: int) -> None:
        """Record that a wait has consumed the write at this position."""
        self._consumed.setdefault(write, next(self._memory.positions))

    def poll(self, job: Stored, request: sessions.PollWaitsRequest) -> sessions.PollWaitsResponse:
        """The events that end a job's waits."""
        response = sessions.PollWaitsResponse(
            position=next(self._memory.positions),
            now_ms=self._now_ms(),
            stop=job.journal.stop,
            is_stop_delivered=job.journal.is_stop_delivered,
        )
        session = self._memory.find(job.shown.session_id)

        def find(wait: Wait, after: int) -> sessions.WaitEvent | None:
            if wait.entry.kind != "signal":
                return self._end_of_jobs(wait)
            name, [by] = wait.entry.wait.variable, wait.entry.wait.by
            number = wait.entry.number or wait.entry.start
            before = job.first_submitted if number in request.skip_consumed else 0
            write, has_skipped = self._first(signals(session, name, by, after, job.shown.position), before)
            response.skipping.extend([number] if has_skipped else ())
            return None if write is None else signal_event(session, name, write, job.shown)

        response.events.extend(job.journal.poll(request.waits, find))
        if request.HasField("signal"):
            signal = request.signal
            writes = signals(session, signal.variable, signal.by, signal.position, sys.maxsize)
            write, has_skipped = self._first(writes, job.first_submitted)
            if has_skipped:
                response.signal_version = 0 if write is None else write.version
        return response

    def _first(
        self, writes: Iterator[pb.VariableHistoryEntry], before: int
    ) -> tuple[pb.VariableHistoryEntry | None, bool]:
        """The first write that wasn't consumed before a position, and whether others were skipped for it."""
        has_skipped = False
        for write in writes:
            if self._consumed.get(write.position, before) >= before:
                return write, has_skipped
            has_skipped = True
        return None, has_skipped

    def is_woken(self, job: Stored) -> bool:
        """Whether a job is suspended, and something has happened that it hasn't seen."""
        if job.seen is None:
            return False
        poll = self.poll(job, sessions.PollWaitsRequest(waits=dict.fromkeys(job.journal.waits, job.seen)))
        return any(event.position > job.seen for event in (*poll.events, poll.stop))

    def stop(self, job: Stored) -> None:
        """Ask a workflow to stop."""
        job.shown.stopped = True
        job.journal.stop = job.journal.stop or sessions.WaitEvent(position=next(self._memory.positions))
        job.stop_request.set()

    def answer(self, job: Stored, request: sessions.AnswerJobRequest, cause: pb.ChangeCause) -> None:
        """Answer a question."""
        if cause.call_id and cause.call_id == job.shown.call_id:
            raise errors.Denied("a job cannot answer its own question", hint="answer from a client")
        job.journal.answer(request, cause.principal, job.submitter, next(self._memory.positions))

    def find_entry(self, job: Stored, from_step: str) -> int:
        """The number of the entry from which a job would run again. Raises NotFound or Refused."""
        if job.shown.state == "running":
            raise errors.Refused(f"job {job.id} is running", hint="wait for it, or cancel it first")
        entries = job.journal.remaining()
        for entry in reversed(entries):
            if str(entry.number) == from_step:
                return entry.number
            if (entry.phase, entry.kind, entry.operation) == ("start", "step", from_step):
                return _rerun_point(entry, [it for it in entries if it.number > entry.number])
        hint = "name a step that the workflow has reached"
        raise errors.NotFound(f"job {job.id} has no step or entry {from_step}", hint=hint)

    def cut(self, job: Stored, start: int) -> None:
        """Drop the entries from this number on, or with 0 only the backoff of steps."""
        entry = JobEntryRecorded(phase="cut", start=start, state=b'{"time_ms":%d}\n' % self._now_ms())
        job.journal.append(entry, next(self._memory.positions), {})
        job.shown.stopped = job.journal.stop is not None

    def children(self, job: Stored) -> list[str]:
        """The ids of the jobs in its session that a workflow has submitted or awaited."""
        names = {name for entry in job.journal.remaining() for name in (*entry.children, *entry.wait.jobs)}
        return [f"{name}@{job.shown.session_id}" for name in sorted(names)]

    def awaited_children(
        self, cancelled: list[Stored], is_workflow: Callable[[Stored], bool]
    ) -> list[Stored]:
        """The jobs that a cancel of these ones reaches, by the rules of the node's `awaited_children`."""
        found: list[Stored] = []
        parents = [job for job in cancelled if job.is_open]
        while parents:
            parent = parents.pop()
            polled = (job_id.partition("@") for job_id in parent.journal.polled_jobs())
            # Other workflows may await a named child in another session.
            awaited = {
                self._jobs.get((session_id, name))
                for name, _, session_id in polled
                if session_id == parent.shown.session_id or re.fullmatch("[0-9a-fA-F]{32}", name)
            }
            open_jobs = [job for job in awaited | self._joined(parent) if job is not None and job.is_open]
            for child in sorted(open_jobs, key=lambda job: -job.shown.position):
                is_own = child.parent is not None and child.parent.first_submitted == parent.first_submitted
                can_stop = not child.shown.attempt or is_workflow(child)
                others = (job for job in self._jobs.values() if job.is_open and job not in cancelled + found)
                is_needed = any(child in job.awaited or child in self._joined(job) for job in others)
                if is_own and can_stop and not (is_needed or child.shown.stopped or child in found):
                    found.append(child)
                    parents.append(child)
        return found

    def _joined(self, job: Stored) -> set[Stored | None]:
        conditions = (wait.entry.wait for wait in job.journal.waits.values())
        return {self._pinned.get(position) for it in conditions for position in it.jobs.values()}

    def _pin(self, parent: Stored, name: str) -> int:
        job = self._jobs.get((parent.shown.session_id, name))
        if job is None:
            return 0
        self._pinned[job.shown.position] = job
        return job.shown.position

    def _end_of_jobs(self, wait: Wait) -> sessions.WaitEvent | None:
        event = sessions.WaitEvent()
        for name, position in wait.entry.wait.jobs.items():
            if (awaited := self._pinned.get(position)) is None:
                return sessions.WaitEvent(refusal=f"job not found: {name}", refusal_kind="not_found")
            if awaited.is_open:
                return None
            if awaited.ended > event.position:
                event = sessions.WaitEvent(position=awaited.ended, job=awaited.shown)
        return event


def _rerun_point(start: JobEntryRecorded, later: list[JobEntryRecorded]) -> int:
    """A step's latest start, or its next failure if operations have succeeded beside it."""
    ends = (end for end in later if (end.kind, end.operation) == ("step", start.operation))
    failure = next((end for end in ends if end.outcome not in ("", "ok", "cancelled")), None)
    if failure is None:
        return start.number
    beside = range(start.number, failure.number)
    has_sibling = any(end.outcome == "ok" and (end.start or end.number) in beside for end in later)
    return failure.number if has_sibling or failure.outcome == "unstorable" else start.number
