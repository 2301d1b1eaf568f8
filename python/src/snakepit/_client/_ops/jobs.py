"""Requests about jobs, and the state of a job."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from snakepit._client._ops import submits, tools
from snakepit._client._ops.questions import Answer, Question, question_of
from snakepit._client._ops.submits import JobOptions
from snakepit._client._ops.variables import NO_DEFAULT
from snakepit._client._scope import Call, Pause, Scope, Steps, principal_metadata
from snakepit._proto import session_v1_pb2 as pb
from snakepit._running import current, has_safe_defaults, workflow_body, workflow_step
from snakepit._signals import SignalWait
from snakepit._stored_paths import _set_state
from snakepit._tools._durable import mark_final, require_workflow
from snakepit._transport import _attempts, _methods, _status, _wording
from snakepit._values import _tool_values
from snakepit._values._durations import to_remaining_ms
from snakepit.errors import (
    Exhausted,
    Invalid,
    JobCancelled,
    Lost,
    NotFound,
    Refused,
    SnakepitError,
    StillRunning,
    ToolError,
)

OPEN: Final = ("waiting", "ready", "running")
STATES: Final = (*OPEN, "succeeded", "failed", "cancelled")
PAGE: Final = 500
# One request waits this long. It must end before its attempt does, which is how a frozen node is noticed.
_WAIT_S: Final = 0.6 * _attempts.ATTEMPT_TIMEOUT_S
# The pause between requests if the node does not let them wait.
_POLL_S: Final = 0.25
_NAME_BYTES_MAX: Final = 256
# About a century. Later deadlines have no `datetime`.
_QUESTION_MS_MAX: Final = 36_500 * 86_400_000


@dataclass(frozen=True, slots=True)
class JobStatus:
    """A snapshot of a job's state.

    - `state`: `waiting` (for its start time, a variable or other jobs, or behind earlier serial jobs),
      `ready`, `running`, `succeeded`, `failed` or `cancelled`.
    - `reason`: a human-readable explanation of why the job isn't running or didn't succeed.
    - `attempt`: the number of the latest attempt. It is 0 before the first attempt and between the runs of a
      cron job.
    - `started_at`, `node_id`, `call_id`: details of the latest attempt.
    - `due_at`: the earliest time at which the job can start.
    - `progress`: the latest item yielded by a running generator tool.
    - `value`, `error`: the result, or the exception that `Job.result` raises. While the job waits for a retry
      or its next scheduled run, they describe the previous run.
    - `stopped`: whether `Job.stop` reached the job while it was running.
    - `arguments`: the tool's arguments by name. They are None unless you ask for them or watch the job, and
      also if you aren't allowed to see its result.
    - `position`: the log position of the submit. Sort by it to get jobs in submission order.
    - `questions`: a workflow's open questions. Listings have them only with `asking`.

    Job listings leave `progress`, `value` and `error` as None. Call `client.job(id).status()` to get them.
    """

    id: str
    name: str
    session_id: str
    tool: str
    state: str
    reason: str
    attempt: int
    due_at: datetime | None
    progress: Any
    value: Any
    error: SnakepitError | None
    principal: str
    pool: str
    cron: str
    submitted_at: datetime | None
    started_at: datetime | None
    ended_at: datetime | None
    node_id: int
    call_id: str
    stopped: bool = False
    arguments: dict[str, Any] | None = None
    position: int = 0
    questions: tuple[Question, ...] = ()

    @property
    def has_ended(self) -> bool:
        """Whether the job has finished: it succeeded, failed or was cancelled."""
        return self.state not in OPEN


# Stored pickles may lack the last fields.
JobStatus.__setstate__ = _set_state  # type: ignore[attr-defined]


@dataclass(frozen=True, slots=True)
class Address:
    """Which job is meant, and who asks. Without a session, it is among the caller's jobs that have none."""

    scope: Scope
    name: str

    @property
    def id(self) -> str:
        """NAME@SESSION."""
        return f"{self.name}@{self.scope.session_id}" if self.scope.session_id else self.name


def of_session(scope: Scope) -> Scope:
    """The scope of a session. Raises Invalid in a call without one, where it would mean other jobs."""
    if not scope.session_id:
        raise Invalid("this call has no session, so it has no jobs", hint="call with a session")
    return scope


def address(scope: Scope, job_id: str) -> Address:
    """The job with this id, or with this name in the scope's session."""
    if not isinstance(job_id, str):
        raise submits.wrong_type("the id of the job", job_id, "str", "give job.id")
    # The id of a session can contain this sign too.
    name, _, session_id = job_id.partition("@")
    if session_id and scope.session_id not in ("", session_id):
        raise Invalid(
            f"the job {job_id} does not belong to the session {scope.session_id}", hint="use client.job"
        )
    return Address(replace(scope, session_id=session_id) if session_id else scope, name)


def submit(scope: Scope, tool: str, arguments: Mapping[str, Any], options: JobOptions) -> Steps[Address]:
    """Submit a job to the scope's session, if it has one."""
    job = submits.message(scope.session_id, tool, arguments, options)
    scope = scope.with_metadata(principal_metadata(options.principal))
    request = pb.CommitRequest(session_id=scope.session_id, submits=[job])
    try:
        session_id = yield (scope.call(_methods.COMMIT_JOBS, request, lambda done: done.session_id))
    except SnakepitError as error:
        name_unknown_job(error, Address(scope, job.name))
        raise
    return Address(scope if scope.session_id else replace(scope, session_id=session_id), job.name)


def name_unknown_job(error: SnakepitError, job: Address) -> None:
    """If a submit may have taken effect despite this error, let the error name its job."""
    if error.maybe_done:
        error.job_id = error.job_id or job.id
        error.add_note(f"The job may exist. Its id is {error.job_id}.")


def status(job: Address, *, arguments: bool = False) -> Steps[JobStatus]:
    """The state of a job."""
    return status_of((yield _get(job, arguments=arguments)))


def cancel(job: Address, position: int = 0) -> Call[bool]:
    """End a job. False if it had ended before. A `position` rules out later jobs with its name."""
    request = pb.CancelJobsRequest(session_id=job.scope.session_id, names=[job.name], position=position)
    return job.scope.call(_methods.CANCEL_JOBS, request, lambda response: bool(response.cancelled))


def stop(job: Address, position: int = 0) -> Call[bool]:
    """Ask a job to finish early. False if it had ended before."""
    request = pb.StopJobRequest(session_id=job.scope.session_id, name=job.name, position=position)
    return job.scope.call(_methods.STOP_JOB, request, lambda response: response.stopped)


def step_text(from_step: object) -> str:
    """The argument `from_step` as requests have it."""
    if from_step is None:
        return ""
    if (isinstance(from_step, str) and from_step) or (type(from_step) is int and from_step > 0):
        return str(from_step)
    raise Invalid(
        "from_step must be the name of a step or the number of an entry",
        hint="`snakepit job show` lists both",
    )


def answer(job: Address, question_id: int, value: object) -> Call[None]:
    """Answer a question of a workflow."""
    if type(question_id) is not int or not 0 < question_id < 2**64:
        raise submits.wrong_type("the id of the question", question_id, "positive int", "give question.id")
    encoded, payload = _tool_values.encode(value, name="the answer")
    request = pb.AnswerJobRequest(
        session_id=job.scope.session_id,
        name=job.name,
        question=question_id,
        value=pb.StepResult(value=encoded, binary_value=payload or b""),
    )
    return job.scope.call(_methods.ANSWER_JOB, request, lambda _: None)


def pause(node: int, *, paused: bool) -> Call[None]:
    """Start no more jobs on a node, or on all for 0. Or start them again."""
    return Scope().call(_methods.PAUSE_JOBS, pb.PauseJobsRequest(node=node, paused=paused), lambda _: None)


class Waiting:
    """Waits for the end of a job with short requests, each of which any node can answer."""

    def __init__(
        self,
        job: Address,
        timeout_s: float | timedelta | None,
        clock: Callable[[], float] = time.monotonic,
        *,
        is_typed: bool = False,
    ) -> None:
        if isinstance(timeout_s, timedelta):
            timeout_s = timeout_s.total_seconds()
        self._job = job
        self._timeout_s = timeout_s
        self._clock = clock
        self._deadline = math.inf if timeout_s is None else clock() + timeout_s
        self._is_typed = is_typed
        self._is_in_tool = current.get() is not None

    def limit_s(self) -> float:
        """How long the next request may look for a node. The last one gets the time for an answer too."""
        if math.isinf(self._deadline):
            return _attempts.TIMEOUT_S + _WAIT_S
        return self._remaining_s() + _attempts.ATTEMPT_TIMEOUT_S

    def ask(self) -> Steps[JobStatus | None]:
        """The ended job, or None to ask again. Raises StillRunning if the time is over."""
        if (body := workflow_body.get()) is not None:
            timeout_ms = None if math.isinf(self._deadline) else _timeout_ms(self._timeout_s)
            return status_of((yield body.result(self._job, timeout_ms)), is_typed=self._is_typed)
        began, remaining_s = self._clock(), self._remaining_s()
        wait_s = 0.0 if self._is_in_tool else min(_WAIT_S, remaining_s)
        try:
            job = yield _get(self._job, wait_s)
        except Exhausted:
            # Waiting requests have a limit of their own.
            job = yield _get(self._job)
        except NotFound:
            refuse_own_child(self._job.id)
            raise
        if job.state not in OPEN:
            return status_of(job, is_typed=self._is_typed)
        if job.blocked:
            raise blocked(job)
        if self._is_in_tool and remaining_s:
            raise waiting_in_tool(_id(job))
        if job.cron and math.isinf(self._deadline):
            hint = "call status() to see its last run"
            raise Refused(f"the cron job {_id(job)} runs until it is cancelled; {hint}", hint=hint)
        if not self._remaining_s():
            raise still_running(job)
        if self._clock() - began < min(wait_s, _POLL_S):
            yield Pause(min(_POLL_S, self._remaining_s()))
        return None

    def _remaining_s(self) -> float:
        return max(0.0, self._deadline - self._clock())


def wait_for(
    scope: Scope, name: Any, by: Any, timeout_s: object, default: object, *, shared: bool
) -> Steps[Any]:
    """Suspend the current job until a variable is set. The worker's runtime knows how."""
    call = current.get()
    if call is None or call.job is None:
        hint = "call it in a @durable tool or a submitted job; elsewhere, use watch"
        raise Refused("wait_for works only in a job", hint=hint)
    is_workflow = workflow_body.get() is not None or workflow_step.get() is not None
    if is_workflow and isinstance(name, list | tuple):
        if shared or (by != "*" and has_safe_defaults()):
            raise Invalid("`by` and `shared` don't apply to a wait for jobs", hint="leave them out")
        return (yield from _wait_for_jobs(scope, name, _timeout_ms(timeout_s), default))
    _check_name("name", name)
    _check_name("by", by)
    wait = SignalWait(name, by, _timeout_ms(timeout_s), default, shared)
    if is_workflow:
        return (yield require_workflow("wait_for").wait_for(scope, wait))
    return (yield from call.wait_for(scope, wait))


def _wait_for_jobs(scope: Scope, jobs: Sequence[object], timeout_ms: int, default: object) -> Steps[Any]:
    names = []
    for job in jobs:
        if not isinstance(job_id := getattr(job, "id", None), str):
            raise submits.wrong_type("an item of the list", job, "Job", "wait for one variable, or for jobs")
        names.append(address(scope, job_id).name)
    if (yield require_workflow("wait_for").wait_for_jobs(scope, names, timeout_ms)):
        return jobs
    if default is NO_DEFAULT:
        raise TimeoutError(f"not all of the {len(names)} jobs have finished in time")
    return default


def ask(
    scope: Scope,
    value: object,
    by: str | Sequence[str],
    timeout_s: object,
    default: object,
    *,
    exclude_submitter: bool,
) -> Steps[Answer]:
    """Suspend the current workflow until somebody answers a question."""
    body = require_workflow("ask")
    globs = [by] if isinstance(by, str) else list(by)
    for glob in globs or [""]:
        _check_name("by", glob)
    if exclude_submitter:
        # This is how the protocol and stored questions spell the option.
        globs.append("")
    answer: Answer = yield body.ask(
        scope, value, globs, min(_timeout_ms(timeout_s), _QUESTION_MS_MAX), default
    )
    return answer


def _check_name(label: str, text: object) -> None:
    if not isinstance(text, str) or not 0 < len(text.encode()) <= _NAME_BYTES_MAX:
        raise Invalid(f"{label} must be a string of 1 to {_NAME_BYTES_MAX} bytes")


def _timeout_ms(timeout_s: object) -> int:
    return to_remaining_ms("timeout_s", timeout_s)


def waiting_in_tool(job_id: str) -> Refused:
    """The error for a tool that would wait for a job."""
    return Refused(
        f"a tool cannot wait for the job {job_id}, because it may hold the slot or turn that the job needs",
        hint="submit the next step as a job with when_ended, or wait in the function of a @workflow",
    )


def refuse_own_child(job_id: str) -> None:
    """Raise Refused if a job that can't be awaited is one that the current step has submitted."""
    if (step := workflow_step.get()) is not None and step.has_submitted(job_id):
        problem = f"a step can't wait for its own child {job_id}, which starts only after the step"
        hint = "submit the job and wait for it in the workflow's function"
        raise mark_final(Refused(problem, hint=hint)) from None


def blocked(job: pb.Job) -> Refused:
    """The error for a caller that waits for a blocked workflow."""
    reason, hint = _wording.split_hint(job.reason)
    error = Refused(f"the job {_id(job)} is {reason}", maybe_done=True, hint=hint)
    error.job_id = _id(job)
    return error


def still_running(job: pb.Job, hint: str | None = None) -> StillRunning:
    """The error for a job that is open when its caller stops waiting."""
    reason, own_hint = _wording.split_hint(job.reason)
    text = f"the job {_id(job)} is still {job.state}{f': {reason}' if reason else ''}"
    error = StillRunning(text, hint=hint or own_hint)
    error.job_id = _id(job)
    return error


def _get(job: Address, wait_s: float = 0, *, arguments: bool = False) -> Call[pb.Job]:
    request = pb.GetJobRequest(
        session_id=job.scope.session_id,
        name=job.name,
        wait_ms=math.ceil(wait_s * 1000),
        with_submit=arguments,
    )
    return job.scope.call(_methods.GET_JOB, request, lambda response: response)


def status_of(job: pb.Job, *, is_typed: bool = False) -> JobStatus:
    """The state of a job, with its values."""
    error = error_of(job)
    has_value = error is None and job.result.success
    progress = (
        _tool_values.decode(job.progress, job.binary_progress or None) if job.HasField("progress") else None
    )
    return listed(
        job,
        progress=progress,
        value=tools.value_of(job.result, job.tool if is_typed else "") if has_value else None,
        error=error,
    )


def error_of(job: pb.Job) -> SnakepitError | None:
    """Why a job, or its last run, has no value for the caller."""
    is_open = job.state in OPEN
    # The reason of an open job says why it waits, and not why its last attempt has failed.
    reason, hint = _wording.split_hint("" if is_open else job.reason)
    subject = f"{'the last attempt of ' if is_open else ''}the job {_id(job)}"
    why = f": {reason}" if reason else ""
    error: SnakepitError
    if job.state == "cancelled":
        why = why.removeprefix(": it was cancelled")
        error = JobCancelled(f"{subject} was cancelled{why}", maybe_done=job.attempt > 0, hint=hint)
    elif job.blocked:
        return blocked(job)
    elif is_open and not job.outcome:
        return None
    elif job.refusal:
        error = _status.from_refusal(job.refusal, job.refusal_kind or "refused")
        _reword(error, f"the result of {subject} cannot be read: {error}")
    elif job.state == "succeeded" or (is_open and job.outcome == "ok"):
        return None
    elif job.outcome == "lost":
        error = Lost(f"{subject} was lost{why}", hint=hint or "check what it already did, then call retry")
    elif job.outcome == "deadline":
        # `Unknown` would look like a request that has failed, after which the caller may ask again.
        message = reason or "it has reached its time limit"
        hint = hint or "give the job a longer timeout_s"
        error = ToolError("DeadlineExceeded", message, job.result.error.traceback, hint=hint)
        _reword(error, f"{subject} has failed: {error}")
    elif job.HasField("result") and not job.result.success:
        error = raised = tools.error_of(job.result)
        # A tool that has read the result of a failed job passes its error on, and that has a type already.
        cause = raised.tool_message if raised.type == ToolError.__name__ else raised.message
        _reword(error, f"{subject} has failed: {cause}")
    else:
        hint = hint or "fix the cause, then call retry"
        error = Refused(f"{subject} has failed{why}", maybe_done=job.attempt > 0, hint=hint)
    error.job_id = _id(job)
    return error


def _reword(error: SnakepitError, message: str) -> None:
    error.message, error.args = message, (message,)


def listed(
    job: pb.Job, *, progress: Any = None, value: Any = None, error: SnakepitError | None = None
) -> JobStatus:
    """The state of a job, with only the given values."""
    return JobStatus(
        id=_id(job),
        name=job.name,
        session_id=job.session_id,
        tool=job.tool,
        state=job.state,
        reason=job.reason,
        attempt=job.attempt,
        due_at=_time(job.due_ms),
        progress=progress,
        value=value,
        error=error,
        principal=job.principal,
        pool=job.pool,
        cron=job.cron,
        submitted_at=_time(job.submitted_ms),
        started_at=_time(job.started_ms),
        ended_at=_time(job.ended_ms),
        node_id=job.node,
        call_id=job.call_id,
        stopped=job.stopped,
        arguments=_arguments(job.submit) if job.HasField("submit") and not job.refusal else None,
        position=job.position,
        questions=tuple(map(question_of, job.questions)),
    )


def _arguments(submit: pb.Submit) -> dict[str, Any]:
    payloads = submit.binary_parameters
    return {name: _tool_values.decode(value, payloads.get(name)) for name, value in submit.parameters.items()}


def _id(job: pb.Job) -> str:
    return f"{job.name}@{job.session_id}"


def _time(ms: int) -> datetime | None:
    return datetime.fromtimestamp(ms / 1000, UTC) if ms else None
