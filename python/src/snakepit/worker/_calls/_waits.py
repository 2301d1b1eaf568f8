"""`wait_for`: suspends a job until somebody writes a variable.

A wait stores two steps, its deadline and its outcome, so that all attempts of the job agree on both.

A transaction's deletions aren't committed while its job waits, and each attempt repeats them on newer values.
So the first step also stores which versions were deleted originally, and those answer no later wait.
"""

from __future__ import annotations

import hashlib
import json
import time
from fnmatch import fnmatchcase
from typing import Any, NoReturn, Protocol

from snakepit._client._ops.variables import HISTORY_PAGE, NO_DEFAULT
from snakepit._client._scope import Scope, Steps
from snakepit._proto.session_v1_pb2 import PollWaitsRequest, Signal, StepResult
from snakepit._proto.snakepit_bridge_pb2 import (
    GetVariableHistoryRequest,
    GetVariableHistoryResponse,
    ToolError,
    VariableHistoryEntry,
    VariableWait,
)
from snakepit._proto.worker_v1_pb2 import Call, JobAttempt
from snakepit._signals import SKIPPED, SignalWait, default_warning
from snakepit._tools._durable import mark_final
from snakepit._transport import _methods
from snakepit._values import _encoding
from snakepit.errors import Invalid, Refused, VariableNotFoundError
from snakepit.worker._calls._step_runs import StepRuns
from snakepit.worker._calls._suspension import Suspended, suspension


class Attempt(Protocol):
    """What a wait needs of the running call. `received` is a time of the monotonic clock."""

    call: Call
    steps: StepRuns
    received: float

    def before_request(self) -> None:
        """Stop the transaction from using the values that came with the call."""


def wait_for(call: Attempt, scope: Scope, wait: SignalWait) -> Steps[Any]:
    """Return the answer or the default, or raise `Suspended`."""
    name, by, timeout_ms, default, _ = wait
    if scope.id != call.call.session_id:
        raise mark_final(Invalid("a job can wait only for the variables of its own session"))
    if call.steps.is_chat_turn:
        hint = "use requires_approval=True for an approval; to wait for other data, submit a separate job"
        raise mark_final(Refused("a chat turn can't wait for a variable", hint=hint))
    call.steps.awaited.add(name)
    identity = json.dumps(["snakepit.wait_for", name, by]).encode()
    key = call.steps.begin(hashlib.sha256(identity).digest(), each_call=True).key
    outcome_key = hashlib.sha256(key).digest()
    deleted = call.steps.deleted.copy()
    outcome = yield from call.steps.stored.get(outcome_key)
    if outcome is None or deleted:
        if (begun := (yield from call.steps.stored.get(key))) is None:
            summary: dict[str, Any] = {"variable": name, "by": by, "timeout_s": timeout_ms / 1000}
            if deleted:
                summary["deleted"] = deleted
            begun = yield from _put(call, key, "wait_for", summary, b"%d" % (_now_ms(call) + timeout_ms))
        call.steps.consumed |= _encoding.decode(begun.value).get("deleted", {})
        for each in deleted:
            call.steps.deleted.pop(each, None)
        if outcome is None:
            outcome = yield from _decide(call, scope, wait, key=outcome_key, until_ms=int(begun.binary_value))
    if outcome.binary_value:
        transaction = call.steps.transaction
        if transaction is not None and transaction.draft.pending(name).deleted:
            # The answer came after the deletion, so the variable exists again.
            transaction.draft.revert(name)
        answer = VariableHistoryEntry.FromString(outcome.binary_value)
        call.steps.trail.answers.setdefault((name, by, answer.position), outcome_key)
        return scope.decode(answer.value, answer.binary_value)
    has_skipped = "skipped" in _encoding.decode(outcome.value)
    if default is NO_DEFAULT:
        who = "nobody" if by == "*" else f"nobody who matches {by}"
        note = f", and the job {SKIPPED}" if has_skipped else ""
        raise mark_final(TimeoutError(f"{who} set the variable {name} within {timeout_ms / 1000:g} s{note}"))
    if has_skipped:
        call.steps.trail.add_loss(warning := default_warning(name), warning)
    return default


def matches(glob: str, principal: str) -> bool:
    """Match as the state machine does. Unlike in `fnmatch`, brackets are ordinary characters."""
    return fnmatchcase(principal, glob.replace("[", "[[]"))


def _decide(call: Attempt, scope: Scope, wait: SignalWait, *, key: bytes, until_ms: int) -> Steps[StepResult]:
    """Store the outcome of a wait under `key`, or suspend the job if there is none yet."""
    name, by, now_ms = wait.name, wait.by, _now_ms(call)
    consumed = call.steps.consumed.get(name)
    after = 0 if consumed is None else (yield from _position(call, scope, *consumed))
    skipping = yield from _find_new_answer(call, scope, wait, after, until_ms)
    answer, seen = skipping or (yield from _find_answer(call, scope, wait, after, until_ms))
    if answer is not None:
        _refuse_reuse(call, wait, answer, key)
        author = {"variable": name, "by": answer.cause.principal, "version": answer.version}
        outcome = StepResult(value=_encoding.encode(author)[0], binary_value=answer.SerializeToString())
        signal = Signal(variable=name, by=by, position=answer.position)
        yield from call.steps.stored.put(key, "wait_for answered", outcome, signal)
        if (yield from _is_behind(call, scope, name, answer)):
            # It could neither delete this answer nor commit. A new attempt starts at once, and uses no retry.
            _suspend(call, VariableWait(variable=name, by=by), 0)
        return outcome
    if now_ms >= until_ms:
        summary = {"variable": name, "skipped": True} if skipping else {"variable": name}
        return (yield from _put(call, key, "wait_for timed out", summary, b""))
    if call.call.job.is_replay:
        raise mark_final(Refused(f"a replay can't wait for variable {name}, which has no answer in its fork"))
    pending = VariableWait(variable=name, by=by, seen=seen, has_skipped=bool(skipping))
    _suspend(call, pending, until_ms - now_ms)


def _refuse_reuse(call: Attempt, wait: SignalWait, answer: VariableHistoryEntry, key: bytes) -> None:
    """Every call of a step runs, so a loop around an equal wait would act several times on one write."""
    first_key = call.steps.trail.answers.get((wait.name, wait.by, answer.position), key)
    if first_key != key and call.call.job.safe_defaults and not wait.shared:
        problem = f"the same write of variable {wait.name} has already answered an earlier wait of this job"
        hint = (
            "to wait for a new write, delete the variable between the waits, or use @workflow; "
            "to get the same answer again, pass shared=True"
        )
        raise mark_final(Refused(problem, hint=hint))


def _suspend(call: Attempt, wait: VariableWait, timeout_ms: int) -> NoReturn:
    message = f"the job waits for variable {wait.variable}"
    call.steps.suspend(
        ToolError(
            type=Suspended.__name__, message=message, postpone=True, retry_after_ms=timeout_ms, wait=wait
        )
    )
    raise suspension(message)


def _now_ms(call: Attempt) -> int:
    return call.call.job.now_ms + int((time.monotonic() - call.received) * 1000)


def _is_behind(call: Attempt, scope: Scope, name: str, answer: VariableHistoryEntry) -> Steps[bool]:
    """Whether the tool's transaction read a variable before this answer arrived."""
    if call.steps.transaction is None:
        return False
    call.before_request()
    snapshot = call.steps.transaction.draft.snapshot
    if not snapshot.has_read(name):
        return False
    read = snapshot.found(name)
    return read is None or (yield from _position(call, scope, read.id, read.version)) < answer.position


def _history(
    call: Attempt, scope: Scope, request: GetVariableHistoryRequest
) -> Steps[GetVariableHistoryResponse]:
    # Any job may be suspended in a wait, even one that isn't safe to repeat.
    with call.steps.postponing(_methods.GET_VARIABLE_HISTORY) as method:
        page: GetVariableHistoryResponse = yield scope.call(method, request, lambda response: response)
    return page


def _position(call: Attempt, scope: Scope, variable_id: str, version: int) -> Steps[int]:
    """The log position of a version, or 0 if its variable no longer exists."""
    request = GetVariableHistoryRequest(
        session_id=scope.id, variable_identifier=variable_id, limit=1, before_version=version + 1
    )
    try:
        entries = (yield from _history(call, scope, request)).entries
    except VariableNotFoundError:
        return 0
    return int(entries[0].position) if entries else 0


def _find_new_answer(
    call: Attempt, scope: Scope, wait: SignalWait, after: int, until_ms: int
) -> Steps[tuple[VariableHistoryEntry | None, int] | None]:
    """Like `_find_answer`, if the wait skips a write that an earlier job has consumed. Otherwise None."""
    if wait.shared or not call.call.job.safe_defaults:
        return None
    poll = PollWaitsRequest(signal=Signal(variable=wait.name, by=wait.by, position=after))
    with call.steps.postponing(_methods.POLL_WAITS) as method:
        found = yield scope.call(method, poll, lambda response: response)
    if not found.HasField("signal_version"):
        return None
    if not found.signal_version:
        return None, found.position
    request = GetVariableHistoryRequest(
        session_id=scope.id, variable_identifier=wait.name, limit=1, before_version=found.signal_version + 1
    )
    try:
        answer = (yield from _history(call, scope, request)).entries[0]
        if answer.value.value in (b'"true"', b'"false"'):
            request.before_version = answer.version
            for previous in (yield from _history(call, scope, request)).entries:
                _restore_boolean(scope, answer, previous)
    except VariableNotFoundError:
        return None, found.position
    # A later position means that the variable was deleted and created again meanwhile.
    is_in_time = answer.position <= found.position and answer.timestamp.ToMilliseconds() <= until_ms
    return answer if is_in_time else None, found.position


def _find_answer(
    call: Attempt, scope: Scope, wait: SignalWait, after: int, until_ms: int
) -> Steps[tuple[VariableHistoryEntry | None, int]]:
    """The oldest version after a position that answers a wait, and the log position of the newest version."""
    name, by = wait.name, wait.by
    answer: VariableHistoryEntry | None = None
    seen = before = 0
    while True:
        request = GetVariableHistoryRequest(
            session_id=scope.id, variable_identifier=name, limit=HISTORY_PAGE, before_version=before
        )
        try:
            page = yield from _history(call, scope, request)
        except VariableNotFoundError:
            return None, seen
        for entry in page.entries:
            seen = max(seen, entry.position)
            if answer is not None and entry.version == answer.version - 1:
                _restore_boolean(scope, answer, entry)
            is_in_time = entry.position > after and entry.timestamp.ToMilliseconds() <= until_ms
            is_eligible = is_in_time and _is_by(by, entry, call.call.job)
            if is_eligible and scope.decode(entry.value, entry.binary_value) is not None:
                answer = entry
        if not (before := page.next_before_version):
            return answer, seen


def _restore_boolean(scope: Scope, answer: VariableHistoryEntry, previous: VariableHistoryEntry) -> None:
    """Nodes store a boolean that replaces a string as text, so a denial would become the truthy "false".

    The log doesn't say whether the author sent that text itself, but it would mean the same.
    """
    value = scope.decode(answer.value, answer.binary_value)
    is_ambiguous = isinstance(value, str) and value in ("true", "false")
    if is_ambiguous and isinstance(scope.decode(previous.value, previous.binary_value), str):
        answer.value.CopyFrom(_encoding.encode(value == "true")[0])


def _is_by(by: str, entry: VariableHistoryEntry, job: JobAttempt) -> bool:
    """Whether a matching principal chose a value. Rollbacks and imports only copy somebody else's."""
    # No job can be submitted before its session's import is complete.
    may_be_imported = (
        job.session_is_copy and entry.version == 1 and entry.timestamp.ToMilliseconds() <= job.due_ms
    )
    is_copy = may_be_imported or entry.update_type == "rollback"
    return by == "*" or (not is_copy and matches(by, entry.cause.principal))


def _put(call: Attempt, key: bytes, step: str, summary: dict[str, Any], data: bytes) -> Steps[StepResult]:
    """Store a step. The job's timeline shows `summary`, and later attempts read `data`."""
    result = StepResult(value=_encoding.encode(summary)[0], binary_value=data)
    yield from call.steps.stored.put(key, step, result)
    return result
