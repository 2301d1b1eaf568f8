"""Jobs in memory. They have their own clock, and run only while a test waits for them."""

from __future__ import annotations

import itertools
import math
import re
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import Any, Final

from snakepit import errors
from snakepit._client._ops import jobs as ops
from snakepit._client._ops.retries import refusal
from snakepit._client._ops.submits import OWN_SESSIONS, random_name
from snakepit._proto import session_v1_pb2 as sessions
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._proto.worker_v1_pb2 import JobAttempt
from snakepit._running import StopRequest, current
from snakepit._signals import SKIPPED
from snakepit._testing import _child_retries, _risks, _support
from snakepit._testing._access import matches
from snakepit._testing._arguments import check_arguments, check_keywords
from snakepit._testing._call_keys import identity
from snakepit._testing._job_streams import JobStream
from snakepit._testing._journals import Journal, may_answer
from snakepit._testing._memory import Memory
from snakepit._testing._pool import Pool
from snakepit._testing._stored_job import Stored
from snakepit._testing._worker import UNSAFE_REPLAY
from snakepit._testing._workflows import Workflows
from snakepit._tools._workflow import MARK
from snakepit._transport import _methods
from snakepit._transport._wording import split_hint
from snakepit._values._durations import to_ms
from snakepit.worker._jobs._hazards import FAILED_STEP, WARNING

NODE_ID: Final = 1
OWN_SESSION: Final = f"{OWN_SESSIONS}local"
_CANCELLED_WITH_PARENT: Final = "a workflow that awaited it was cancelled"
_NAME_BYTES_MAX: Final = 128
_NOT_IN_NAMES: Final = re.compile(r"[@\x00-\x1f\x7f-\x9f]")
_RETRIES_MAX: Final = 1000
_RETRY_DELAY_MS: Final = 1000
_RETRY_DELAY_MAX_MS: Final = 600_000
_POSTPONEMENTS_MAX: Final = 1000
_POSTPONED_MAX_MS: Final = 86_400_000
_SUSPENDED_MAX_MS: Final = 366 * 86_400_000
_DEPENDENTS_MAX: Final = 16
_AWAITED_MAX: Final = 2000
# Jobs that submit each other without an end must not hang a test.
_ATTEMPTS_MAX: Final = 100_000


# Runs one attempt for a principal, and returns the answer of its tool.
Run = Callable[[pb.ExecuteToolRequest, str, str, JobAttempt, StopRequest], pb.ExecuteToolResponse]


class Jobs:
    """The jobs of all sessions of one client. They run one at a time. Safe to share between threads."""

    def __init__(
        self, memory: Memory, pool: Pool, find_tool: Callable[[str], pb.ToolSpec | None], run: Run
    ) -> None:
        self._memory = memory
        self._lock = memory.lock
        self._pool = pool
        self._find_tool = find_tool
        self._run = run
        self._slot = threading.Lock()
        self._jobs: dict[tuple[str, str], Stored] = {}
        self._open: dict[Stored, None] = {}
        # The job of each attempt, by call id.
        self._jobs_by_call: dict[str, Stored] = {}
        self._numbers = itertools.count(1)
        self._workflows = Workflows(memory, self._jobs, lambda: _real_ms() + self._now_ms)
        # The clock begins at 0, and only `run_due` moves it.
        self._now_ms = 0
        self._is_paused = False
        # For each tool with a rate limit, when its latest attempts started.
        self._starts_ms: dict[str, deque[int]] = {}

    # --- requests ---

    def answer(self, request: Any, cause: pb.ChangeCause) -> Any:
        """The response to a request of the service for jobs."""
        if isinstance(request, sessions.GetJobRequest) and request.wait_ms:
            self.wait(request.session_id, request.name)
        response = self._answer(request, cause)
        # An atomic tool commits outside its context, but its job still holds the slot.
        is_from_test = current.get() is None and not cause.call_id
        if isinstance(request, sessions.CommitRequest) and is_from_test:
            # Otherwise a test's signal would always come first, and the workflow would never be suspended.
            for submit in request.submits:
                if MARK in (self._find_tool(submit.tool) or pb.ToolSpec()).metadata:
                    self._run_next(only=self._find(request.session_id, submit.name))
        return response

    def answer_workflow(self, job: Stored, request: Any, cause: pb.ChangeCause) -> Any:
        """The response to a running workflow's request about its journal. Hold the lock."""
        self._memory.check_not_erased(job.shown.session_id)
        if isinstance(request, sessions.LoadJournalRequest):
            return self._workflows.load(job, (self._find_tool(job.submit.tool) or pb.ToolSpec()).durable)
        if isinstance(request, sessions.PollWaitsRequest):
            return self._workflows.poll(job, request)
        job.check_own_name(request.commit, ends_job=False)
        changed = self._answer(request.commit, cause).changed if request.HasField("commit") else {}
        return self._workflows.append(job, request, changed)

    def answer_step(self, job: Stored, request: sessions.GetStepRequest | sessions.PutStepRequest) -> Any:
        """The response to a running job's request about a step. Hold the lock."""
        self._memory.check_not_erased(job.shown.session_id)
        if isinstance(request, sessions.PutStepRequest) and request.HasField("consumed"):
            self._workflows.consume(request.consumed.position)
        return job.answer_step(request)

    def _answer(self, request: Any, cause: pb.ChangeCause) -> Any:
        with self._lock:
            match request:
                case sessions.CommitRequest():
                    self._check_tools(request)
                    return self.commit(request, cause)
                case sessions.GetJobRequest():
                    job = self._find(request.session_id, request.name)
                    shown = self._show(job, request.with_submit)
                    shown.steps.extend(job.timeline if request.with_steps and not shown.refusal else ())
                    shown.children.extend(self._workflows.children(job) if request.with_children else ())
                    return shown
                case sessions.ListJobsRequest():
                    return self._list(request, cause.principal)
                case sessions.CancelJobsRequest():
                    found = [self._find(request.session_id, name) for name in request.names]
                    found = [job for job in found if job.is_at(request.position)]
                    return sessions.CancelJobsResponse(cancelled=self._cancel_with_children(found, ""))
                case sessions.StopJobRequest():
                    job = self._find(request.session_id, request.name)
                    return sessions.StopJobResponse(stopped=job.is_at(request.position) and self._stop(job))
                case sessions.AnswerJobRequest():
                    self._memory.check_not_erased(request.session_id)
                    self._workflows.answer(self._find(request.session_id, request.name), request, cause)
                    return sessions.AnswerJobResponse()
                case sessions.RetryJobRequest() | sessions.RerunJobRequest():
                    self._retry(request, cause)
                    return sessions.RetryJobResponse()
                case sessions.PauseJobsRequest():
                    if request.node in (0, NODE_ID):
                        self._is_paused = request.paused
                    return sessions.PauseJobsResponse(all_paused=self._is_paused)
                case _:
                    raise _support.refusal(request.DESCRIPTOR.name)

    def plan_retry(self, request: sessions.RerunJobRequest) -> sessions.RetryPlan:
        """Where a retry would cut, and its risks. The client doesn't ask what would repeat."""
        with self._lock:
            job = self._find(request.session_id, request.name)
            start = self._workflows.find_entry(job, request.from_step) if request.from_step else 0
            self._give_turns()
            if not start:
                _check_can_retry(job, self._show(job).state)
            risks = [*_child_retries.find(self._jobs, job, start)[1], *_risks.find(self._jobs, job, start)]
            return sessions.RetryPlan(from_entry=start, risks=risks, risks_checked=True)

    def stream(
        self, request: sessions.StreamJobRequest, *, is_call: bool = False, ends_job: bool = False
    ) -> JobStream:
        """The items of a job. Reading them runs what is due. With `ends_job`, the client may cancel it."""
        with self._lock:
            job = self._find(request.session_id, request.name)
            self._memory.check_not_erased(request.session_id)

        def finish() -> sessions.Job:
            self.wait(request.session_id, request.name)
            with self._lock:
                return self._show(job)

        return JobStream(job.id, job.items, request.offset, finish, is_call=is_call, ends_job=ends_job)

    def explain(self, error: errors.StreamInterrupted | errors.StillRunning) -> None:
        """Add the exception that makes a job or its child start over. Nothing else shows it to the test."""
        name, _, session_id = error.job_id.partition("@")
        with self._lock:
            jobs = [job for key, job in self._jobs.items() if key == (session_id, name)]
            for job in jobs:
                if (failure := job.failure()) is not None:
                    who = "it" if job is jobs[0] else f"its child {job.shown.tool}"
                    error.message += f", after {who} raised {failure[0]}"
                    error.args = (error.message,)
                    error.add_note(failure[1].rstrip())
                    return
                jobs += [child for child in self._open if child.parent is job]

    def erase_subject(self, subject: str) -> sessions.EraseSubjectResponse:
        """Erase a subject, and what other jobs have stored of its values."""
        with self._lock:
            session_ids = self._memory.subjects.sessions_of(subject)
            if is_erased_now := self._memory.subjects.erase(subject):
                for job in self._jobs.values():
                    job.erase_reads(session_ids)
            open_jobs = [
                job for key, job in sorted(self._jobs.items()) if job.is_open and key[0] in session_ids
            ]
            return sessions.EraseSubjectResponse(erased=is_erased_now, open_jobs=[it.id for it in open_jobs])

    def close(self) -> None:
        """Keep the thread of an abandoned stream from starting further attempts."""
        with self._lock:
            self._is_paused = True

    def has(self, session_id: str, name: str) -> bool:
        """Whether a job has this name, also an ended one."""
        return (session_id or OWN_SESSION, name) in self._jobs

    def running(self, attempt: JobAttempt, call_id: str) -> Stored:
        """The job of an attempt. Raises Refused if the attempt has ended. Hold the lock while it is used."""
        name, _, session_id = attempt.id.partition("@")
        job = self._jobs.get((session_id, name))
        if job is None or job.shown.state != "running" or job.shown.call_id != call_id:
            raise errors.Refused(f"this attempt of the job {attempt.id} has ended, so it cannot write")
        return job

    def delete_all(self, session_id: str) -> None:
        """Cancel and forget the jobs of a session that is deleted."""
        with self._lock:
            keys = [key for key in self._jobs if key[0] == session_id]
            self._cancel_with_children([self._jobs[key] for key in keys], "its session was deleted")
            for key in keys:
                del self._jobs[key]

    def commit(self, request: sessions.CommitRequest, cause: pb.ChangeCause) -> sessions.CommitJobsResponse:
        """Write changes and jobs, whatever arguments these have. Hold the lock."""
        session_id = request.session_id or OWN_SESSION
        if not request.session_id:
            self._memory.answer(
                _methods.INITIALIZE_SESSION, pb.InitializeSessionRequest(session_id=session_id), cause
            )
        self._memory.require(session_id)
        accepted = list(self._accept(session_id, request))
        self._check_dependents(session_id, accepted)
        changed = self._memory.answer(_methods.COMMIT, request, cause).changed if request.session_id else {}
        for submit in accepted:
            awaited = [self._jobs[session_id, name] for name in submit.when_ended]
            due_ms = self._now_ms + submit.delay_ms
            if submit.start_at_ms:
                due_ms = max(self._now_ms, submit.start_at_ms - _real_ms())
            self._add(session_id, submit, cause, random_name(), due_ms).awaited = awaited
        return sessions.CommitJobsResponse(session_id=session_id, changed=changed)

    def _check_tools(self, request: sessions.CommitRequest) -> None:
        for submit in request.submits:
            self._pool.check_name(submit.pool)
            spec = self._find_tool(submit.tool)
            if spec is not None:
                check_keywords(submit.parameters_if_declared, spec)
            if spec is not None and not submit.pool:
                check_arguments(submit, spec, has_session=bool(request.session_id))

    def _accept(self, session_id: str, request: sessions.CommitRequest) -> Iterator[sessions.Submit]:
        """The submits that add a job. Raises the error of the first one that is refused."""
        new: dict[str, sessions.Submit] = {}
        for submit in request.submits:
            self._check(submit)
            for name in submit.when_ended:
                if name not in new:
                    self._find(session_id, name)
            stored = self._jobs.get((session_id, submit.name))
            earlier = new.get(submit.name, None if stored is None else stored.submit)
            if earlier is None or submit.replace:
                new[submit.name] = submit
                yield submit
            elif identity(earlier) != identity(submit):
                raise errors.AlreadyExists(
                    f"the job {submit.name} exists with other arguments or options",
                    hint="choose another job_name, or give replace_job=True",
                )

    def _check_dependents(self, session_id: str, new: list[sessions.Submit]) -> None:
        """Raise Exhausted if too many jobs would wait for one open job."""
        if not any(submit.when_ended for submit in new):
            return
        stored = [job.submit for job in self._open if job.shown.session_id == session_id]
        open_jobs = {submit.name: submit for submit in (*stored, *new)}
        dependents = Counter(name for submit in open_jobs.values() for name in set(submit.when_ended))
        for name, count in dependents.items():
            if count > _DEPENDENTS_MAX and name in open_jobs:
                raise errors.Exhausted(
                    f"{_DEPENDENTS_MAX} jobs already wait for job {name}@{session_id}, which is the limit",
                    hint="let one job wait for it, and submit the others",
                )

    def _check(self, submit: sessions.Submit) -> None:
        if submit.cron:
            raise _support.refusal("cron")
        if len(submit.when_ended) > _AWAITED_MAX:
            raise errors.Invalid(
                f"when_ended names {len(submit.when_ended)} jobs, the limit is {_AWAITED_MAX}"
            )
        _check_name(submit.name)
        if submit.retries > _RETRIES_MAX:
            raise errors.Invalid(f"a job has at most {_RETRIES_MAX} retries")
        if self._find_tool(submit.tool) is None and not submit.pool:
            raise errors.NotFound(f"tool not found: {submit.tool}")

    def _add(
        self, session_id: str, submit: sessions.Submit, cause: pb.ChangeCause, key: str, due_ms: int
    ) -> Stored:
        parent = self._jobs_by_call.get(cause.call_id)
        submitter = cause.principal if parent is None else parent.submitter
        if (replaced := self._jobs.get((session_id, submit.name))) is not None:
            self._cancel(replaced, "it was replaced")
        shown = sessions.Job(
            session_id=session_id,
            name=submit.name,
            tool=submit.tool,
            pool=submit.pool,
            state="waiting",
            principal=cause.principal,
            position=next(self._memory.positions),
            submitted_ms=_real_ms() + self._now_ms,
            due_ms=_real_ms() + due_ms,
        )
        job = self._jobs[session_id, submit.name] = Stored(submit, shown, key, due_ms, submitter, parent)
        self._open[job] = None
        spec = self._find_tool(submit.tool) or pb.ToolSpec()
        job.is_serial = self._is_serial(job)
        job.is_repeatable = _is_repeatable(submit, spec)
        return job

    def _stop(self, job: Stored, reason: str = "it was stopped") -> bool:
        if job.is_open and job.journal.entries:
            self._workflows.stop(job)
        elif job.shown.state == "running":
            job.shown.stopped, job.shown.reason = True, "it was asked to stop"
            job.stop_request.set()
        else:
            return self._cancel(job, reason)
        return True

    def _retry(
        self, request: sessions.RetryJobRequest | sessions.RerunJobRequest, cause: pb.ChangeCause
    ) -> None:
        job = self._find(request.session_id, request.name)
        self._memory.check_not_erased(request.session_id)
        if not job.is_at(request.position):
            raise errors.Conflict(f"job {job.id} was submitted again meanwhile", hint="check its state")
        if isinstance(request, sessions.RerunJobRequest):
            if cause.call_id:
                raise errors.Denied("a tool cannot rerun a job from a step", hint="use a client")
            start = self._workflows.find_entry(job, request.from_step)
        else:
            start = 0
            _check_can_retry(job, self._show(job).state)
        self._retry_children(job, start, cause, force=request.force)
        needs_cut = start or (job.is_open and job.seen is not None and job.journal.has_backoff())
        if job.is_open:
            job.due_ms = self._now_ms
        else:
            job = self._resubmit(job, cause, keeps_delay=job.shown.reason == _CANCELLED_WITH_PARENT)
        if needs_cut:
            self._workflows.cut(job, start)
        job.shown.blocked = False

    def _retry_children(self, job: Stored, start: int, cause: pb.ChangeCause, *, force: bool) -> None:
        """Resubmit the children that a job's retry includes. Raises Refused if the retry is too risky."""
        running = (it for it in self._jobs.values() if it.shown.state == "running")
        if any(it.shown.call_id == cause.call_id and it.journal.entries for it in running):
            # A workflow knows what it has done, and retries exactly the job that it names.
            return
        children, risks = _child_retries.find(self._jobs, job, start)
        if error := refusal(job.id, [*risks, *_risks.find(self._jobs, job, start)], force=force):
            raise error
        for child in reversed(children):
            self._resubmit(child, cause, keeps_delay=True)

    def _resubmit(self, job: Stored, cause: pb.ChangeCause, *, keeps_delay: bool) -> Stored:
        session_id = job.shown.session_id
        awaited = [self._jobs[session_id, name] for name in job.submit.when_ended]
        due_ms = max(self._now_ms, job.due_ms if keeps_delay and not job.shown.attempt else 0)
        again = self._add(session_id, job.submit, cause, job.key, due_ms)
        again.awaited, again.steps = awaited, job.steps
        again.submitter = job.submitter
        again.parent, again.first_ended = job.parent, job.first_ended
        again.has_started = job.has_started
        again.journal = Journal(job.journal.entries, job.journal.retries, job.journal.waits, is_retried=True)
        again.retried = (*job.retried, job.shown.position)
        return again

    def _cancel_with_children(self, jobs: list[Stored], reason: str) -> list[str]:
        """Returns the names of the jobs that were open."""
        children = self._workflows.awaited_children(
            jobs, lambda job: MARK in (self._find_tool(job.submit.tool) or pb.ToolSpec()).metadata
        )
        cancelled = [job.shown.name for job in jobs if self._cancel(job, reason)]
        for child in children:
            self._stop(child, _CANCELLED_WITH_PARENT)
        return cancelled

    def _cancel(self, job: Stored, reason: str) -> bool:
        was_open = job.is_open
        if was_open:
            job.shown.reason, job.shown.outcome = reason, "cancelled"
            job.shown.ClearField("result")
            self._end(job, "cancelled")
        return was_open

    def _end(self, job: Stored, state: str) -> None:
        job.shown.state, job.shown.ended_ms = state, _real_ms() + self._now_ms
        job.shown.ClearField("progress")
        job.shown.blocked = False
        job.ended = next(self._memory.positions)
        job.first_ended = job.first_ended or job.ended
        job.journal.waits = {
            start: wait for start, wait in job.journal.waits.items() if wait.answer is not None
        }
        del self._open[job]

    def _find(self, session_id: str, name: str) -> Stored:
        _check_name(name)
        if session_id:
            self._memory.require(session_id)
        job = self._jobs.get((session_id or OWN_SESSION, name))
        if job is None:
            raise errors.NotFound(f"job not found: {name}@{session_id or OWN_SESSION}")
        return job

    def _list(self, request: sessions.ListJobsRequest, principal: str) -> sessions.ListJobsResponse:
        if request.session_id:
            self._memory.require(request.session_id)
        response = sessions.ListJobsResponse()
        # A client with the default principal acts for nobody.
        sees_all = principal in ("", "test")
        for key in sorted(self._jobs, key=lambda key: (not self._jobs[key].is_open, key)):
            job = self._show(self._jobs[key], request.with_submit)
            questions = [it for it in job.questions if sees_all or may_answer(it, principal)]
            job.ClearField("questions")
            job.questions.extend(questions if "asking" in request.states else ())
            is_in_state = job.state in request.states or (job.blocked and "blocked" in request.states)
            if _passes_filters(job, request) and (not request.states or is_in_state or job.questions):
                response.jobs.append(job)
        return response

    def _show(self, job: Stored, with_submit: bool = False) -> sessions.Job:
        shown = sessions.Job(
            submit=job.submit if with_submit else None, questions=job.journal.questions(job.submitter)
        )
        shown.MergeFrom(job.shown)
        if job.submitter != shown.principal:
            shown.first_principal = job.submitter
        if shown.state == "waiting":
            self._give_turns()
            shown.reason = self._why_waiting(job)
            if not shown.reason:
                shown.state, shown.reason = "ready", self._why_not_started(job)
        if job.warning:
            shown.reason = f"{shown.reason}; warning: {job.warning}".removeprefix("; ")
        if refusal := self._memory.subjects.refusal(shown.session_id):
            shown.refusal, shown.refusal_kind = refusal.message, "refused"
            for name in ("submit", "result", "progress", "binary_progress", "questions"):
                shown.ClearField(name)
        return shown

    # --- running ---

    def wait(self, session_id: str, name: str) -> None:
        """Run what is due until this job has ended. Raises StillRunning if it waits for something else."""
        for _ in self._attempts():
            with self._lock:
                job = self._find(session_id, name)
                if not job.is_open or job.shown.blocked:
                    return
            if current.get() is not None:
                raise ops.waiting_in_tool(job.id)
            if not self._run_next() and job.is_open:
                hint = "in snakepit.testing, client.run_jobs(advance_s=…) advances the clock"
                with self._lock:
                    error = ops.still_running(self._show(job), hint)
                self.explain(error)
                raise error

    def run_due(self, advance_s: float | timedelta) -> int:
        """Move the clock, and run each job when it is due. Returns the number of attempts."""
        if current.get() is not None:
            raise errors.Refused("a tool cannot run jobs", hint="call run_jobs in the test")
        end_ms, attempts = self._now_ms + to_ms("advance_s", advance_s), 0
        for _ in self._attempts():
            if self._run_next():
                attempts += 1
                continue
            with self._lock:
                if self._now_ms >= end_ms:
                    break
                next_ms = min([end_ms, *(job.due_ms for job in self._open if job.due_ms > self._now_ms)])
                busy = {job.shown.session_id for job in self._open}
                self._memory.age_sessions((next_ms - self._now_ms) / 1000, busy)
                self._now_ms = next_ms
        return attempts

    def _attempts(self) -> Iterator[int]:
        yield from range(_ATTEMPTS_MAX)
        hint = "check whether jobs submit each other in an endless loop"
        raise errors.Exhausted(f"there are still jobs to run after {_ATTEMPTS_MAX} steps", hint=hint)

    def _give_turns(self) -> None:
        for job in self._open:
            if self._is_answered(job) or self._workflows.is_woken(job):
                job.due_ms = min(job.due_ms, self._now_ms)
            if (
                not job.turn
                and job.due_ms <= self._now_ms
                and not any(other.is_open for other in job.awaited)
            ):
                job.turn = next(self._numbers)

    def _is_answered(self, job: Stored) -> bool:
        if not (wait := job.wait).variable:
            return False
        session = self._memory.find(job.shown.session_id)
        variable = session.variables.get(wait.variable)
        versions = [] if variable is None else session.history[variable.id]
        return any(it.position > wait.seen and matches(wait.by, it.cause.principal) for it in versions)

    def _why_waiting(self, job: Stored) -> str:
        if job.due_ms > self._now_ms:
            if job.shown.blocked or job.seen is not None:
                return job.shown.reason
            if job.wait.variable:
                skipped = f", and {SKIPPED}" if job.wait.has_skipped else ""
                return f"it waits for variable {job.wait.variable}{skipped}"
            return f"it is due in {(job.due_ms - self._now_ms) / 1000:g} s"
        if awaited := next((other for other in job.awaited if other.is_open), None):
            return f"it waits for the end of {awaited.shown.name}"
        if self._is_serial(job):
            for other in self._open:
                is_ahead = 0 < other.turn < job.turn and other.shown.session_id == job.shown.session_id
                if is_ahead and self._is_serial(other):
                    return f"it waits for its turn behind {other.shown.name}"
        return ""

    def _why_not_started(self, job: Stored) -> str:
        if self._is_paused:
            return "jobs are paused"
        if not self._pool.serves(job.submit.pool):
            return f"there is no pool {job.submit.pool}"
        return f"no worker offers {job.submit.tool}" if self._find_tool(job.submit.tool) is None else ""

    def _is_serial(self, job: Stored) -> bool:
        spec = self._find_tool(job.submit.tool)
        return job.shown.session_id != OWN_SESSION and (spec is None or spec.durable.serial)

    def _run_next(self, only: Stored | None = None) -> bool:
        """Run one attempt of the job that is due longest. False if none can start."""
        with self._slot:
            with self._lock:
                self._give_turns()
                due = sorted(
                    (job for job in self._open if job.turn and only in (None, job)), key=lambda job: job.turn
                )
                job = next(
                    (job for job in due if not self._why_waiting(job) + self._why_not_started(job)), None
                )
                if job is None:
                    return False
                if self._fail_if_erased(job):
                    return True
                erased_count = len(self._memory.subjects.erased_sessions)
                shown = job.shown
                shown.state, shown.outcome, shown.reason = "running", "", ""
                shown.blocked = False
                job.seen, job.has_started = None, True
                shown.attempt += 1
                shown.node, shown.call_id = NODE_ID, f"job:{NODE_ID}:{next(self._numbers)}"
                self._jobs_by_call[shown.call_id] = job
                job.stop_request = StopRequest()
                shown.started_ms = _real_ms() + self._now_ms
                shown.ClearField("result")
            attempt = JobAttempt(
                id=job.id,
                attempt=shown.attempt,
                due_ms=shown.due_ms,
                idempotency_key=job.key,
                safe_defaults=True,
                now_ms=_real_ms() + self._now_ms,
            )
            rules = (self._find_tool(shown.tool) or pb.ToolSpec()).durable
            timeout_ms = job.submit.timeout_ms or rules.timeout_ms or math.inf
            timeout = _support.Timeout(f"a job of {shown.tool}", timeout_ms / 1000)
            try:
                response = self._run(_request(job), shown.call_id, shown.principal, attempt, job.stop_request)
            except errors.Conflict as conflict:
                if shown.stopped:
                    with self._lock:
                        self._cancel(job, "it was stopped, and a conflict kept it from committing")
                error = pb.ToolError(type="Conflict", message=conflict.message)
                response = pb.ExecuteToolResponse(error=error)
            with self._lock:
                job.erase_reads(self._memory.subjects.erased_sessions[erased_count:])
                self._end_attempt(job, response)
            job.warning = response.metadata.get(WARNING, "")
            if job.warning:
                _support.show_warning(job.warning)
            if problem := response.metadata.get(UNSAFE_REPLAY):
                raise AssertionError(f"the workflow {shown.tool} is not safe to replay: {problem}")
            if shown.blocked:
                raise ops.blocked(shown)
            # These come last, because warnings may be configured to raise.
            timeout.check()
            self._check_rate(shown.tool, rules)
            _support.check_size(len(response.result.value) + len(response.binary_result))
            return True

    def _end_attempt(self, job: Stored, response: pb.ExecuteToolResponse) -> None:
        if not job.is_open or self._fail_if_erased(job, "the tool has run, but its end was refused: "):
            return
        if response.error.HasField("suspension"):
            self._suspend(job, response.error)
        else:
            self._record(job, response)
        if job.is_open:
            job.items.begin_run()

    def _fail_if_erased(self, job: Stored, prefix: str = "") -> bool:
        if refusal := self._memory.subjects.refusal(job.shown.session_id):
            job.shown.outcome, job.shown.reason = "refused", prefix + refusal.message
            self._end(job, "failed")
        return refusal is not None

    def _check_rate(self, tool: str, rules: pb.Durable) -> None:
        """Count an attempt, and warn if a cluster would have delayed it."""
        if not rules.rate_runs:
            return
        starts_ms = self._starts_ms.setdefault(tool, deque(maxlen=rules.rate_runs + 1))
        starts_ms.append(self._now_ms)
        if len(starts_ms) > rules.rate_runs and self._now_ms - starts_ms[0] < rules.rate_window_ms:
            _support.warn(f"let {tool} exceed its rate limit")

    def _suspend(self, job: Stored, error: pb.ToolError) -> None:
        shown, suspension, job.raised = job.shown, error.suspension, None
        if suspension.state == "cancelled":
            self._cancel(job, error.message)
            return
        shown.state, shown.outcome, shown.reason = "waiting", "ok", error.message
        shown.blocked = suspension.state == "blocked"
        job.due_ms = self._now_ms + _SUSPENDED_MAX_MS
        if not shown.blocked:
            job.seen = suspension.seen
            job.due_ms = min(job.due_ms, max(self._now_ms, suspension.wake_ms - _real_ms()))
        shown.due_ms = _real_ms() + job.due_ms
        if not self._is_serial(job):
            job.turn = 0

    def _record(self, job: Stored, response: pb.ExecuteToolResponse) -> None:
        shown, submit, error = job.shown, job.submit, response.error
        job.wait, is_wait = error.wait, error.HasField("wait") and not shown.stopped
        shown.result.CopyFrom(pb.ExecuteToolResponse(success=True) if is_wait else response)
        shown.outcome = "ok" if shown.result.success else "raised"
        rules = (self._find_tool(submit.tool) or pb.ToolSpec()).durable
        retries = submit.retries if submit.HasField("retries") else rules.retries
        postponed = shown.attempt - job.failures - 1
        is_free = is_wait or (error.postpone and postponed < _POSTPONEMENTS_MAX)
        if response.success or error.no_retry or shown.stopped or (job.failures >= retries and not is_free):
            if_successful = "it was stopped" if shown.stopped else ""
            shown.reason = if_successful if response.success else f"the tool has raised {error.type}"
            step = shown.result.metadata.pop(FAILED_STEP, "")
            details = f" (step {step})" if step else ""
            if not response.success and job.journal.is_retried and job.journal.entries:
                details = (
                    f", and the retry has only replayed its journal{details}; "
                    "hint: rerun a step with `snakepit job retry --from STEP`, or with from_step"
                )
            shown.reason += details
            self._end(job, "succeeded" if response.success else "failed")
            return
        given = (options.retry_delay_ms for options in (submit, rules) if options.HasField("retry_delay_ms"))
        first_ms = next(given, _RETRY_DELAY_MS)
        pause_ms = min(
            first_ms << (postponed if is_free else job.failures), max(first_ms, _RETRY_DELAY_MAX_MS)
        )
        pause_ms = error.retry_after_ms if error.HasField("retry_after_ms") else pause_ms
        job.failures += not is_free
        job.raised = None if is_wait or error.postpone else error
        job.due_ms = self._now_ms + (
            min(pause_ms, _POSTPONED_MAX_MS) if is_free and not is_wait else pause_ms
        )
        shown.state, shown.due_ms = "waiting", _real_ms() + job.due_ms
        shown.ClearField("progress")


def _check_can_retry(job: Stored, state: str) -> None:
    has_backoff = job.is_open and job.seen is not None and job.journal.has_backoff()
    if not (state in ("failed", "cancelled") or has_backoff or job.shown.blocked):
        hint = "only failed and cancelled jobs can be retried"
        raise errors.Refused(f"the job {job.id} is {state}", hint=hint)


def _is_repeatable(submit: sessions.Submit, spec: pb.ToolSpec) -> bool:
    retries = submit.retries if submit.HasField("retries") else spec.durable.retries
    is_marked = spec.metadata.get("idempotent") == "true"
    is_idempotent = submit.idempotent if submit.HasField("idempotent") else is_marked
    return spec.atomic or MARK in spec.metadata or retries > 0 or is_idempotent


def _check_name(name: str) -> None:
    if not 0 < len(name.encode()) <= _NAME_BYTES_MAX or _NOT_IN_NAMES.search(name):
        hint = f"use 1 to {_NAME_BYTES_MAX} bytes, without @ and control characters"
        raise errors.Invalid(f"{name[:_NAME_BYTES_MAX]!r} cannot be the name of a job", hint=hint)


def _request(job: Stored) -> pb.ExecuteToolRequest:
    submit, session_id = job.submit, job.shown.session_id
    return pb.ExecuteToolRequest(
        session_id="" if session_id == OWN_SESSION else session_id,
        tool_name=submit.tool,
        parameters=submit.parameters,
        binary_parameters=submit.binary_parameters,
        parameters_if_declared=submit.parameters_if_declared,
        metadata=submit.metadata,
    )


def _real_ms() -> int:
    # Rounded up, so that `start_at=datetime.now(UTC)` is due at once.
    return -(-time.time_ns() // 1_000_000)


def _passes_filters(job: sessions.Job, request: sessions.ListJobsRequest) -> bool:
    """Whether a job matches all filters of a list, apart from the states."""
    time_ms = job.submitted_ms if job.state in ops.OPEN else job.ended_ms
    principals = (job.principal, job.first_principal)
    return (
        request.session_id in ("", job.session_id)
        and request.tool in ("", job.tool)
        and (not request.user or any(f"{name}/".startswith(f"{request.user}/") for name in principals))
        and matches(request.name or "*", job.name)
        and request.reason.lower() in split_hint(job.reason)[0].lower()
        and request.since_ms <= time_ms
        and (not request.until_ms or time_ms < request.until_ms)
    )
