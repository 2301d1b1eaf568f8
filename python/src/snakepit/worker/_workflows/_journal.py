"""Keeps a workflow's journal in the cluster. Appends use the worker's stream, and reads are requests."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, TypeVar

from snakepit._proto import session_v1_pb2 as pb
from snakepit._proto.events_v1_pb2 import JobEntryRecorded
from snakepit._proto.snakepit_bridge_pb2 import ExecuteToolResponse
from snakepit._running import warn_once, workflow_body
from snakepit._transport import _methods, _status
from snakepit._transport._methods import A, Method, Q
from snakepit._values._encoding import URL_PREFIX
from snakepit.errors import Conflict, DataLoss, Invalid, SnakepitError
from snakepit.worker._calls import _archived
from snakepit.worker._calls._appends import Append, AppendSink
from snakepit.worker._calls._callbacks import request_id
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._workflows import _mistakes, _outcomes
from snakepit.worker._workflows._committer import COMMITTER
from snakepit.worker._workflows._loop import RunningLoop
from snakepit.worker._workflows._model import (
    NEVER,
    RUNS_CODE,
    Abort,
    Changes,
    Entry,
    Event,
    History,
    NeedsArchive,
    Operation,
    Outcome,
    Poll,
    Recorded,
    Rejected,
    Verdict,
    Wait,
)
from snakepit.worker._workflows._outcomes import PREVIEW_BYTES_MAX
from snakepit.worker._workflows._previews import is_own_preview, preview
from snakepit.worker._workflows._sources import Sources

T = TypeVar("T")

# Limits for one request. An entry that is larger than that is sent alone.
_BATCH_ENTRIES_MAX: Final = 64
_BATCH_BYTES_MAX: Final = 256 << 10
# What an entry needs besides its outcome.
_ENTRY_BYTES: Final = 8 << 10
# The pause before the next attempt, if the cluster has failed a request.
_INTERRUPTION_MS: Final = 2000
_MAP_URL: Final = f"{URL_PREFIX}map"
_NO_VALUE: Final = Recorded()
# How a result begins that the node can no longer decrypt.
_ENCRYPTED: Final = b"snakepit-sealed/"


@_mistakes.unwatched
def outside_body(function: Callable[..., T], /, *arguments: Any) -> T:
    """Call code on the workflow's thread that isn't part of its function, and so may do I/O."""
    token = workflow_body.set(None)
    try:
        if asyncio._get_running_loop() is None:
            return function(*arguments)
        with RunningLoop(None):
            return function(*arguments)
    finally:
        workflow_body.reset(token)


class ClusterJournal:
    """The journal of one attempt. Creating it loads the history. Everything here can raise `Abort`.

    `flush` doesn't wait for its append, which stays `unconfirmed` until `wait`. There is at most one.
    """

    def __init__(self, invocation: Invocation, appends: AppendSink, release: str) -> None:
        self._invocation = invocation
        self._appends = appends
        # The committer's thread flushes too. After a failure, nothing is sent again.
        self._lock = threading.RLock()
        self._failure: Verdict | None = None
        self.unconfirmed: Append | None = None
        self._losses = invocation.steps.trail.losses
        self._recorded_losses: set[str] = set()
        self.sources = Sources(invocation)
        self._set_clock(invocation.call.job.now_ms)
        self.transport = invocation.callbacks.transport(invocation)
        self.history = History(release=release)
        self.settings = self._load()
        self._outcome_bytes_max = self.settings.bytes_max - _ENTRY_BYTES
        self._batch_bytes_max = min(_BATCH_BYTES_MAX, self.settings.bytes_max)
        self._half_full = self.settings.entries_max // 2
        if self.settings.is_stopped and invocation.stop_request is not None:
            invocation.stop_request.set()
        # The number of restarts so far, and the arguments of the latest one.
        self.round = 0
        self.arguments: pb.Submit | None = None
        first = next(iter(self.history.entries), None)
        if first is not None:
            invocation.call.principal, invocation.call.job.due_ms = first.origin
        if first is not None and first.phase == "restart" and first.outcome is not None:
            self.round, self.history.cursors = first.options
            self.arguments = pb.Submit.FromString((first.outcome.value or _NO_VALUE).data)
        self._begin_batch(length := len(self.history.entries))
        # A restart resets the length, which then no longer identifies an append.
        self._needs_id = self.round > 0 and length == 1

    def _load(self) -> pb.LoadJournalResponse:
        count = 0
        job = self._invocation.call.job
        first_page = job.journal
        job.ClearField("journal")
        while True:
            if first_page:
                page, first_page = pb.LoadJournalResponse.FromString(first_page), b""
                # The call may have waited for its slot.
                page.now_ms += int((time.monotonic() - self._invocation.received) * 1000)
            else:
                page = self._request(_methods.LOAD_JOURNAL, pb.LoadJournalRequest(skip=count))
            self._set_clock(page.now_ms)
            count += len(page.entries)
            for entry in map(_decode, page.entries):
                self.sources.note(entry)
                self._recorded_losses.update(entry.losses)
                self._losses.update(dict.fromkeys(entry.losses))
                if entry.phase == "retry":
                    self.history.retries[entry.start] = entry
                else:
                    self.history.entries.append(entry)
            if not page.more:
                self.history.open_waits = set(page.open_waits)
                self.history.is_retried = page.is_retried
                self.history.began_ms = page.now_ms
                return page

    def now_ms(self) -> int:
        """The cluster's time."""
        return int(self._clock_offset_ms + time.monotonic() * 1000)

    def _set_clock(self, now_ms: int) -> None:
        self._clock_offset_ms = now_ms - time.monotonic() * 1000

    def derive(self, key: str) -> str:
        """An id that is the same in all attempts of this round, and reveals nothing about a sealed key."""
        return hashlib.sha256(b"%b/%d/%b" % (self.settings.seed, self.round, key.encode())).hexdigest()[:32]

    def limit_size(self, outcome: Outcome, operation: Operation) -> Outcome:
        """The outcome, or a failure if it doesn't fit into an entry."""
        if (value := outcome.value) is None:
            return outcome
        size = len(value.data) + (0 if value.result is None else value.result.ByteSize())
        if size <= self._outcome_bytes_max:
            return outcome
        problem = f"the result of {operation.name} has {size} bytes, which exceeds value_bytes_max"
        return _outcomes.failure(
            Invalid(problem, hint="use a step that stores it elsewhere, and returns its name")
        )

    # --- entries ---

    def _begin_batch(self, length: int) -> None:
        """Collect the entries that follow this many."""
        self._staged: list[bytes] = []
        self._length = self._staged_length = length
        self._room_bytes = self._batch_bytes_max
        # The starts and ends of steps need none, because the journal's length identifies their append.
        self._needs_id = False

    def stage(self, entry: Entry, operation: Operation | None) -> None:
        """Add an entry to the next commit."""
        with self._lock:
            message = self._prepare(entry, operation)
            self._staged.append(message)
            self._room_bytes -= len(message)
            self._staged_length = entry.number or self._staged_length
            if entry.kind != "step" or not entry.number:
                self._needs_id = True
        if entry.outcome is None:
            return
        if entry.kind in RUNS_CODE:
            COMMITTER.schedule(self._flush_in_background)
        elif entry.kind == "ask" and entry.outcome.status == "timeout":
            # A last-moment answer rejects this entry, which must not look like a conflict of later changes.
            self.flush()
            self.wait()

    def flush(self) -> None:
        """Send the staged entries."""
        if self._staged:
            with self._lock:
                if self.unconfirmed or self._failure:
                    self.wait()
                if self._staged:
                    request = pb.AppendJournalRequest(length=self._length, entries=self._staged)
                    self.unconfirmed = self._send(request, self._needs_id)
                    self._begin_batch(self._staged_length)
        elif self._failure or ((append := self.unconfirmed) and append.error):
            self.wait()

    def wait(self) -> None:
        """Wait until the entries that were sent are committed."""
        with self._lock:
            if (append := self.unconfirmed) is not None:
                try:
                    try:
                        append.wait()
                    except Invalid:
                        self._send_one_by_one(pb.AppendJournalRequest.FromString(append.request))
                except SnakepitError as error:
                    self._failure = self._abort(error).verdict
                self.unconfirmed = None
            if self._failure is not None:
                raise Abort(self._failure)

    def _send_one_by_one(self, rejected: pb.AppendJournalRequest) -> None:
        """A step would run again if its end were lost with a later entry that exceeds a limit."""
        length = rejected.length
        for message in rejected.entries:
            self._send(pb.AppendJournalRequest(length=length, entries=[message]), needs_id=True).wait()
            length += JobEntryRecorded.FromString(message).phase != "retry"

    def _flush_in_background(self) -> None:
        """Flush without blocking, because all attempts share the committer's thread."""
        if not self._lock.acquire(blocking=False):
            COMMITTER.schedule(self._flush_in_background)
            return
        try:
            append = self.unconfirmed
            if append is not None and not append.is_answered:
                COMMITTER.schedule(self._flush_in_background)
            elif self._failure is None and (append is None or append.error is None):
                self.flush()
        except Exception as error:
            self._failure = self.interruption(error).verdict
        finally:
            self._lock.release()

    def commit(self, entry: Entry, operation: Operation, changes: Changes) -> Entry:
        """Commit the staged entries and this one with its changes."""
        try:
            with self._lock:
                message = self._prepare(entry, operation)
                self.wait()
                return _decode(self._commit(entry, message, changes.request).last)
        except SnakepitError as error:
            self._recorded_losses.difference_update(entry.losses)
            if _outcomes.is_transient(error):
                raise self.interruption(error) from None
            # If the entries were the cause, this ends the attempt.
            self.flush()
            self.wait()
            if isinstance(error, Conflict) and changes.attempts is not None:
                with contextlib.suppress(Conflict):
                    time.sleep(changes.attempts.pause_s(error))
                    raise Rejected(None) from None
            raise Rejected(_outcomes.failure(error)) from None

    def _commit(self, entry: Entry, message: bytes, changes: pb.CommitRequest) -> pb.AppendJournalResponse:
        request = pb.AppendJournalRequest(
            length=self._length, entries=[*self._staged, message], commit=changes
        )
        try:
            response = self._send(request, needs_id=True).wait()
        except SnakepitError as error:
            if _outcomes.is_transient(error):
                self._failure = self._abort(error).verdict
            raise
        self._begin_batch(entry.number)
        return pb.AppendJournalResponse.FromString(response)

    def restart(self, arguments: pb.Submit, shown: dict[str, Any], cursors: Mapping[str, int]) -> None:
        """Replace the journal with the first entry of the next round."""
        outcome = Outcome("ok", Recorded(_as_map(preview(shown).text), arguments.SerializeToString()))
        entry = Entry("restart", 1, outcome=outcome)
        entry.options = [self.round + 1, cursors]
        self.stage(entry, None)
        self.flush()
        self.wait()

    def _prepare(self, entry: Entry, operation: Operation | None) -> bytes:
        """Encode an entry, and make room for it in the next request."""
        if self._losses or not 1 < entry.number < self._half_full:
            self._annotate(entry, operation)
        if entry.outcome is not None and operation is not None:
            self.sources.add(entry, entry.outcome, operation)
        if release := self.history.release:
            entry.release = release
        message = _encode(entry, operation, self.sources)
        if len(message) > self._room_bytes or len(self._staged) == _BATCH_ENTRIES_MAX:
            self.flush()
        return message

    def _annotate(self, entry: Entry, operation: Operation | None) -> None:
        if entry.number >= self._half_full:
            self._check_length(entry, operation)
        if entry.number == 1:
            call = self._invocation.call
            caller = call.principal or self._invocation.callbacks.session(self._invocation).caller
            entry.origin = [caller, call.job.due_ms]
            self._recorded_losses.clear()
        if entry.number and (new := [it for it in self._losses.copy() if it not in self._recorded_losses]):
            entry.losses = new
            self._recorded_losses.update(new)

    def _check_length(self, entry: Entry, operation: Operation | None) -> None:
        entries_max = self.settings.entries_max
        hint = "end each round of a long loop with `return current_job().restart(…)`"
        if entry.number == self._half_full:
            warn_once(f"a journal of {self._invocation.call.tool} is half full; hint: {hint}")
        if entry.number > entries_max and operation is not None and operation.start is None:
            problem = f"its journal has reached limits.journal_entries_max, which is {entries_max}"
            raise Abort(Verdict("blocked", f"{problem}; hint: raise the limit, and {hint}"))

    def _send(self, request: pb.AppendJournalRequest, needs_id: bool) -> Append:
        COMMITTER.scheduled.pop(self._flush_in_background, None)
        append = Append(self._invocation, request, request_id() if needs_id else "")
        self._appends.send(append)
        return append

    # --- waits ---

    def poll(self, waits: Sequence[Wait], cursors: Mapping[str, int]) -> Poll:
        """Find the events that end these waits."""
        self.wait()
        by_number = {wait.number: wait for wait in waits}
        request = pb.PollWaitsRequest(waits={wait.number: cursors.get(wait.call, 0) for wait in waits})
        request.skip_consumed.extend(
            it.number for it in waits if it.condition and it.condition.skips_consumed
        )
        response = self._request(_methods.POLL_WAITS, request)
        self._set_clock(response.now_ms)
        for number in response.skipping:
            by_number[number].has_skipped = True
        events: dict[Wait, Event] = {}
        for event in response.events:
            wait = by_number[event.start]
            outcome = None if events else self.limit_size(_outcome_of(event, wait), wait)
            events[wait] = Event(event.time_ms, event.position, outcome)
        is_stopping = response.HasField("stop") and not response.is_stop_delivered
        stop = Event(response.stop.time_ms, response.stop.position) if is_stopping else None
        return Poll(response.position, response.now_ms, events, stop)

    def is_stopped(self) -> bool:
        """Whether the job has been asked to stop."""
        return self._request(_methods.POLL_WAITS, pb.PollWaitsRequest()).HasField("stop")

    # --- failures of requests ---

    def interruption(self, error: BaseException) -> Abort:
        """Ends the attempt without a failure of the job. The next one finds out what was committed."""
        reason = f"waits before its next attempt, because it was interrupted by {type(error).__name__}"
        return Abort(Verdict("interrupted", reason, seen=NEVER, wake_ms=self.now_ms() + _INTERRUPTION_MS))

    def read(self, method: Method[Q, A], request: Q) -> A:
        """Send a request that changes nothing. Raises `NeedsArchive` instead of waiting for old events."""
        try:
            return self.transport.unary(_archived.failing_fast(method), request)
        except SnakepitError as error:
            if error.reason != _archived.REASON:
                raise
        wake_ms = self.now_ms() + _archived.pause_ms(self._invocation.call.job)
        raise NeedsArchive(Verdict("waiting", _archived.WAITS, seen=NEVER, wake_ms=wake_ms))

    def _request(self, method: Method[Q, A], request: Q) -> A:
        try:
            return outside_body(lambda: self.read(method, request))
        except SnakepitError as error:
            raise self._abort(error) from None

    def _abort(self, error: SnakepitError) -> Abort:
        if isinstance(error, Invalid | DataLoss):
            return Abort(Verdict("blocked", error.message))
        return self.interruption(error)


def _outcome_of(event: pb.WaitEvent, wait: Operation) -> Outcome:
    if event.refusal:
        return _outcomes.failure(_status.from_refusal(event.refusal, event.refusal_kind))
    if wait.kind != "jobs":
        return Outcome("ok", Recorded(event.value, event.principal.encode()), event.position)
    if wait.name != "result":
        return Outcome("ok", Recorded(), event.position)
    return Outcome("ok", record_job(event.job), event.position)


def record_job(job: pb.Job) -> Recorded:
    """A finished job, without its output."""
    if job.HasField("result"):
        job.result.stdout = ""
        job.result.stderr = ""
    shown = pb.StepResult(value=job.result.result, binary_value=job.result.binary_result)
    if job.state != "succeeded" or job.refusal or shown.ByteSize() > PREVIEW_BYTES_MAX:
        shown = _outcomes.encode({"state": job.state})
    return Recorded(shown, job.SerializeToString())


def _as_map(text: bytes) -> pb.StepResult:
    shown = pb.StepResult()
    value = shown.value
    value.type_url = _MAP_URL
    value.value = text
    return shown


def _shown_arguments(operation: Operation, sources: Sources) -> pb.StepResult:
    if sources.may_hide(operation) and (hidden := outside_body(sources.hidden_arguments, operation)):
        return _as_map(preview(hidden).text)
    if operation.preview is not None:
        return _as_map(operation.preview())
    if isinstance(operation, Wait) and operation.condition and operation.condition.question:
        return operation.condition.question
    if is_own_preview(operation.arguments):
        return _as_map(operation.arguments.encode())
    return _as_map(preview(json.loads(operation.arguments)).text)


def _encode(entry: Entry, operation: Operation | None, sources: Sources) -> bytes:
    message = JobEntryRecorded(phase=entry.phase, start=entry.start, kind=entry.kind, operation=entry.name)
    if entry.deadline_ms != NEVER:
        message.deadline_ms = entry.deadline_ms
    outcome = entry.outcome
    if operation is not None and (outcome is None or not entry.start):
        message.arguments = _shown_arguments(operation, sources).SerializeToString()
        if isinstance(operation, Wait) and operation.condition is not None:
            message.wait.CopyFrom(operation.condition.wait)
    data = b""
    if outcome is not None:
        message.outcome = outcome.status
        if outcome.position:
            message.event = outcome.position
        if (recorded := outcome.value) is not None:
            data = recorded.data
            if recorded.result is not None:
                message.result = recorded.result.SerializeToString()
    message.state = b"%b\n%b" % (_outcomes.compact_json(entry.__dict__).encode(), data)
    return message.SerializeToString()


def _decode(stored: pb.JournalEntry) -> Entry:
    message = JobEntryRecorded.FromString(stored.entry)
    line, _, data = message.state.partition(b"\n")
    state: dict[str, Any] = json.loads(line)
    entry = Entry(message.phase, message.number, start=message.start)
    entry.deadline_ms = message.deadline_ms or NEVER
    entry.kind, entry.name, entry.__dict__ = message.kind, message.operation, state
    # Journals of releases up to 0.10.0 name a tool to which their sealed job has already sent arguments.
    if tool := state.get("outside_tool"):
        entry.losses = [
            *entry.losses,
            f"an erasure won't reach the arguments that the job has sent to {tool}",
        ]
    if message.outcome:
        is_erased = message.result.startswith(_ENCRYPTED)
        result = None if is_erased else pb.StepResult.FromString(message.result)
        recorded = Recorded(result, data, stored.changed, message.children, is_erased)
        entry.outcome = Outcome(message.outcome, recorded, message.event)
        entry.has_failed = _has_failed(message, data)
    elif entry.kind == "step" and entry.digests is None:
        entry.full_arguments = pb.StepResult.FromString(message.arguments).value.value
    return entry


def _has_failed(end: JobEntryRecorded, data: bytes) -> bool:
    if end.outcome != "ok":
        return end.kind in RUNS_CODE and end.outcome != "cancelled"
    # A program's own steps may have these names too, but their results have no `data`.
    if data and end.kind in ("jobs", "step") and end.operation == "result":
        return pb.Job.FromString(data).state != "succeeded"
    if data and end.kind == "step" and end.operation == "call":
        return not ExecuteToolResponse.FromString(data).success
    return False
