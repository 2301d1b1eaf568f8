"""`wait_for`: suspends a job until somebody writes a variable.

A wait stores two steps, its deadline and its outcome, so that all attempts of the job agree on both.
"""

from __future__ import annotations

import hashlib
import json
import time
from fnmatch import fnmatchcase
from typing import Any, Protocol

from snakepit._client._ops.variables import HISTORY_PAGE, NO_DEFAULT
from snakepit._client._scope import CLUSTER_SCOPE, Scope, Steps
from snakepit._proto.session_v1_pb2 import GetStepRequest, PutStepRequest, StepResult
from snakepit._proto.snakepit_bridge_pb2 import (
    GetVariableHistoryRequest,
    ToolError,
    VariableHistoryEntry,
    VariableWait,
)
from snakepit._proto.worker_v1_pb2 import Call, JobAttempt
from snakepit._running import WAITS_SINCE
from snakepit._tools._durable import mark_final
from snakepit._transport import _methods
from snakepit._values import _encoding
from snakepit.errors import Invalid, Refused, VariableNotFoundError
from snakepit.worker._calls._step_runs import StepRuns


class Attempt(Protocol):
    """What a wait needs of the running call. `received` is a time of the monotonic clock."""

    call: Call
    steps: StepRuns
    received: float


class Suspended(BaseException):
    """Unwinds a tool whose job has to wait. It is not an `Exception`, so that ordinary handlers miss it."""

    def __bool__(self) -> bool:
        """False, so that it is no approval among the results of `gather(..., return_exceptions=True)`."""
        return False


def wait_for(
    call: Attempt, scope: Scope, name: str, by: str, *, timeout_ms: int, default: object
) -> Steps[Any]:
    """Return the answer or the default, or raise `Suspended`."""
    job = call.call.job
    if job.cluster_version < WAITS_SINCE:
        message = f"wait_for needs version {WAITS_SINCE} of the state machine"
        raise mark_final(Refused(message, hint="upgrade all nodes, and remove raft.machine_version_max"))
    if scope.id != call.call.session_id:
        raise mark_final(Invalid("a job can wait only for the variables of its own session"))
    if call.steps.is_chat_turn:
        hint = "use requires_approval=True for an approval; to wait for other data, submit a separate job"
        raise mark_final(Refused("a chat turn can't wait for a variable", hint=hint))
    identity = json.dumps(["snakepit.wait_for", name, by]).encode()
    key = call.steps.begin(hashlib.sha256(identity).digest(), each_call=True).key
    outcome_key = hashlib.sha256(key).digest()
    if (outcome := (yield from _get(outcome_key))) is None:
        now_ms = job.now_ms + int((time.monotonic() - call.received) * 1000)
        if (begun := (yield from _get(key))) is None:
            summary = {"variable": name, "by": by, "timeout_s": timeout_ms / 1000}
            begun = yield from _put(key, "wait_for", summary, b"%d" % (now_ms + timeout_ms))
        until_ms = int(begun.binary_value)
        answer, seen = yield from _find_answer(job, scope, name, by, until_ms)
        if answer is not None:
            author = {"variable": name, "by": answer.cause.principal, "version": answer.version}
            outcome = yield from _put(outcome_key, "wait_for answered", author, answer.SerializeToString())
        elif now_ms >= until_ms:
            outcome = yield from _put(outcome_key, "wait_for timed out", {"variable": name}, b"")
        elif job.is_replay:
            raise mark_final(
                Refused(f"a replay can't wait for variable {name}, which has no answer in its fork")
            )
        else:
            error = ToolError(
                type=Suspended.__name__,
                message=f"the job waits for variable {name}",
                postpone=True,
                retry_after_ms=until_ms - now_ms,
                wait=VariableWait(variable=name, by=by, seen=seen),
            )
            call.steps.suspend(error)
            raise Suspended(error.message)
    if outcome.binary_value:
        answer = VariableHistoryEntry.FromString(outcome.binary_value)
        return scope.decode(answer.value, answer.binary_value)
    if default is NO_DEFAULT:
        who = "nobody" if by == "*" else f"nobody who matches {by}"
        raise mark_final(TimeoutError(f"{who} set the variable {name} within {timeout_ms / 1000:g} s"))
    return default


def matches(glob: str, principal: str) -> bool:
    """Match as the state machine does. Unlike in `fnmatch`, brackets are ordinary characters."""
    return fnmatchcase(principal, glob.replace("[", "[[]"))


def _find_answer(
    job: JobAttempt, scope: Scope, name: str, by: str, until_ms: int
) -> Steps[tuple[VariableHistoryEntry | None, int]]:
    """The oldest version that answers a wait, and the log position of the newest version."""
    answer, seen, before = None, 0, 0
    while True:
        request = GetVariableHistoryRequest(
            session_id=scope.id, variable_identifier=name, limit=HISTORY_PAGE, before_version=before
        )
        try:
            page = yield scope.call(_methods.GET_VARIABLE_HISTORY, request, lambda response: response)
        except VariableNotFoundError:
            return None, seen
        for entry in page.entries:
            seen = max(seen, entry.position)
            is_eligible = entry.timestamp.ToMilliseconds() <= until_ms and _is_by(by, entry, job)
            if is_eligible and scope.decode(entry.value, entry.binary_value) is not None:
                answer = entry
        if not (before := page.next_before_version):
            return answer, seen


def _is_by(by: str, entry: VariableHistoryEntry, job: JobAttempt) -> bool:
    """Whether a matching principal chose a value. Rollbacks and imports only copy somebody else's."""
    # No job can be submitted before its session's import is complete.
    may_be_imported = (
        job.session_is_copy and entry.version == 1 and entry.timestamp.ToMilliseconds() <= job.due_ms
    )
    is_copy = may_be_imported or entry.update_type == "rollback"
    return by == "*" or (not is_copy and matches(by, entry.cause.principal))


def _get(key: bytes) -> Steps[StepResult | None]:
    response = yield CLUSTER_SCOPE.call(_methods.GET_STEP, GetStepRequest(digest=key), lambda it: it)
    return response.result if response.HasField("result") else None


def _put(key: bytes, step: str, summary: dict[str, Any], data: bytes) -> Steps[StepResult]:
    """Store a step. The job's timeline shows `summary`, and later attempts read `data`."""
    result = StepResult(value=_encoding.encode(summary)[0], binary_value=data)
    yield CLUSTER_SCOPE.call(_methods.PUT_STEP, PutStepRequest(digest=key, step=step, result=result), id)
    return result
