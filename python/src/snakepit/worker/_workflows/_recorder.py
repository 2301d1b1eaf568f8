"""Decides on a journal's new entries, once the stored ones are replayed. Only this part has effects."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Iterator
from typing import Final, NoReturn, cast

from snakepit._running import warn_once
from snakepit._signals import SKIPPED
from snakepit.worker._calls import _archived
from snakepit.worker._jobs import _provider_waits
from snakepit.worker._workflows._branches import Guess
from snakepit.worker._workflows._cuts import Remainder
from snakepit.worker._workflows._model import (
    CANCELLED,
    ENDS_SCOPES,
    NEVER,
    TIMEOUT,
    TIMEOUT_AFTER_SKIP,
    WAITS_FOR,
    Abort,
    Changes,
    Entry,
    Event,
    History,
    Journal,
    NeedsArchive,
    Operation,
    Outcome,
    Poll,
    Rejected,
    Request,
    Retry,
    StepCall,
    StepExecutor,
    Verdict,
    Wait,
    describe,
)
from snakepit.worker._workflows._pending import Pending, select
from snakepit.worker._workflows._stop_scopes import StopScope, is_overtaking

# How often waits are polled during an attempt. A suspended job is woken instead.
POLL_INTERVAL_MS: Final = 200
# While only steps run, nothing needs a poll. This limits how late a block by another thread is noticed.
_STEPS_WAIT_MS: Final = 2000
_WAIT_MS_MIN: Final = 5
# After a longer sleep or backoff, the cost of a replay hardly matters.
_SHORT_WAIT_MS_MAX: Final = 1000
_BACKOFF_MS_MAX: Final = 600_000


class Recorder:
    """`check_open` raises once the attempt is over. A `blocker` is an operation that blocks its thread.

    Once `is_leaving`, another worker should run the remaining steps.
    """

    def __init__(
        self,
        history: History,
        remainder: Remainder,
        pending: Pending,
        journal: Journal,
        steps: StepExecutor,
        *,
        guess: Guess,
        check_open: Callable[[], None],
        is_leaving: Callable[[], bool],
        scopes: Collection[StopScope],
    ) -> None:
        self._scopes = scopes
        self._guess = guess
        self._history = history
        self._remainder = remainder
        self._pending = pending
        self._journal = journal
        self._steps = steps
        self._check_open = check_open
        self._is_leaving = is_leaving
        self._length = len(history.entries)
        # A round's first entry gets the time at which its attempt began, which `now` has already returned.
        self._is_first = not remainder.entries
        self._resumed_ms = remainder.resumed_ms if remainder.entries else 0
        # The length before this attempt's first entry.
        self._stored_length = self._length
        self._running_steps: set[StepCall] = set()
        # The running steps that were parked when this round of `next_entry` began.
        self._parked_steps: set[StepCall] = set()
        self._finished_steps: dict[StepCall, Outcome] = {}
        self._poll: Poll | None = None
        self.cursors = dict(history.cursors)
        self.is_async = False

    def begin(self) -> None:
        """Record the cut of a retry, which the replay has already applied."""
        if (cut := self._remainder.new_cut) is not None:
            self._journal.stage(cut, None)
            self._length = self._stored_length = cut.number

    def forget_poll(self) -> None:
        """Note that the latest poll is outdated."""
        self._poll = None

    def next_entry(self, blocker: Operation | None) -> Entry:
        """Work until there is an entry to deliver. Raises `Abort` to suspend the job."""
        pending = self._pending
        while True:
            if self._scopes or self._parked_steps:
                self._note_parked_steps()
            if pending.changed and (entry := self._record_change(blocker)):
                return entry
            if self._finished_steps and (entry := self._record_finished_step(blocker)):
                return entry
            is_busy = self._is_busy(blocker)
            try:
                if (pending.waits or not is_busy) and (entry := self._record_event(blocker, is_busy=is_busy)):
                    return entry
            except NeedsArchive:
                # A suspension would repeat the running steps. None starts, as the event may cancel it.
                if not self._has_active_steps():
                    raise
                self._collect(POLL_INTERVAL_MS)
                continue
            if pending.idle_steps:
                self._launch_due_steps(blocker)
            self._journal.flush()
            if pending.waits or pending.idle_steps or not self._running_steps:
                self._wait(blocker)
            else:
                self._collect(_STEPS_WAIT_MS if is_busy else POLL_INTERVAL_MS)

    def _note_parked_steps(self) -> None:
        parked = {step for step in self._running_steps if step.is_parked and not step.is_cancelled}
        if parked - self._parked_steps:
            # The next one has the stop.
            self.forget_poll()
        self._parked_steps = parked

    def _record_change(self, blocker: Operation | None) -> Entry | None:
        changed = self._pending.changed
        while changed and (operation := blocker or next(iter(changed))) in changed:
            del changed[operation]
            if operation.start is None and not isinstance(operation, Request):
                return self._record_start(operation)
            if (kept := self._remainder.kept_outcome(operation)) is not None:
                # Its changes were committed with its first end.
                return self._record(Entry("end", outcome=kept), operation)
            if isinstance(operation, Request):
                return self._execute(operation)
            if isinstance(operation, Wait) and not operation.is_cancelled:
                # The cluster had stopped watching it when the job was retried.
                reopening = Entry("retry")
                reopening.deadline_ms = operation.due_ms
                self._record(reopening, operation)
            elif operation.kind == "relay" or operation in self._finished_steps:
                continue
            elif isinstance(operation, StepCall) and operation in self._running_steps:
                self._journal.flush()
                self._steps.cancel(operation)
            else:
                return self._record_end(operation, CANCELLED)
        return None

    def _record_start(self, operation: Operation) -> Entry:
        start = Entry("start")
        if operation.options:
            start.options = operation.options
        if isinstance(operation, Wait):
            start.deadline_ms = min(NEVER, self._journal.now_ms() + operation.timeout_ms)
        elif self._scopes and operation.kind == "step":
            overtakes = is_overtaking(cast("StepCall", operation), self._scopes, self._busy_steps())
            if overtakes:
                start.options = [ENDS_SCOPES]
        if operation.inputs is not None:
            if digests := operation.inputs.digests():
                start.digests = digests
            if self._stored_length and (key := self._remainder.take_key(operation)) != operation.key:
                self._pending.adopt(operation, key)
        return self._record(start, operation)

    def _execute(self, request: Request) -> Entry:
        while True:
            try:
                with contextlib.suppress(Rejected):
                    outcome = request.run()
                    self._check_open()
                    return self._record_end(request, outcome)
            except NeedsArchive:
                # The steps' ends can't overtake this entry, and a suspension would repeat them.
                if not self._has_active_steps():
                    raise
                self._collect(POLL_INTERVAL_MS)

    def _record_finished_step(self, blocker: Operation | None) -> Entry | None:
        finished = self._finished_steps
        while finished and (step := blocker or next(iter(finished))) in finished:
            outcome = finished.pop(step)
            if outcome.retry is None or (retry := self._plan_retry(step, outcome, outcome.retry)) is None:
                end = self._record_end(step, outcome)
                if outcome.status == "unstorable" and not step.is_cancelled:
                    self._keep_successes()
                return end
            if retry.is_polling and self.is_async and step is blocker:
                warn_once(
                    f"job.stop() can't interrupt the sync step {step.name} while it polls in an async "
                    "workflow; hint: make the step async, or call it with asyncio.to_thread"
                )
            step.retry = self._record(retry, step)
            step.has_just_failed = True
            self._pending.idle_steps[step] = None
        return None

    def _keep_successes(self) -> None:
        """End the other steps before the job blocks, so that its retry doesn't repeat those that succeed."""
        self._journal.flush()
        for step in self._running_steps:
            step.is_cancelled = True
            self._steps.cancel(step)
        while self._running_steps:
            self._collect(POLL_INTERVAL_MS)
        for step, outcome in self._finished_steps.items():
            if outcome.status == "ok":
                self._record_end(step, outcome)

    def _plan_retry(self, step: StepCall, outcome: Outcome, retry: Retry) -> Entry | None:
        previous = step.retry or Entry("retry")
        if step.is_cancelled or (not retry.is_polling and previous.failures >= step.retries):
            return None
        delay_ms = retry.delay_ms
        if retry.answer:
            delay_ms = _provider_waits.pause_ms(delay_ms, step.retry_delay_ms, previous.tries)
        elif delay_ms is None:
            doublings = min(40, previous.tries if retry.is_polling else previous.failures)
            delay_ms = min(step.retry_delay_ms << doublings, max(step.retry_delay_ms, _BACKOFF_MS_MAX))
        entry = Entry("retry", outcome=outcome)
        entry.deadline_ms = min(NEVER, self._journal.now_ms() + delay_ms)
        entry.tries = previous.tries + 1
        if failures := previous.failures + (0 if retry.is_polling else 1):
            entry.failures = failures
        if retry.is_polling:
            entry.is_polling = True
        if retry.answer:
            entry.answer, entry.refused_ms = retry.answer, previous.refused_ms or self._journal.now_ms()
            entry.blocks = self._journal.now_ms() - entry.refused_ms >= _provider_waits.WAIT_MS_MAX
        return entry

    def _is_busy(self, blocker: Operation | None) -> bool:
        """Whether a stop has to wait for a step."""
        for step in select(self._pending.idle_steps, blocker):
            if step.retry is None or not self._can_interrupt(step, self._journal.now_ms()):
                return True
        return self._has_active_steps()

    def _record_event(self, blocker: Operation | None, *, is_busy: bool) -> Entry | None:
        """End the wait whose event or deadline came first, or deliver a stop."""
        if isinstance(blocker, StepCall) and blocker.retry is None:
            return None
        now_ms = self._journal.now_ms()
        waits = select(self._pending.waits, blocker)
        if is_busy and all(wait.condition is None and wait.due_ms > now_ms for wait in waits):
            return None
        earlier_poll, poll = self._poll, self._fresh_poll(waits)
        if poll is not earlier_poll and self._running_steps:
            # A step that has finished by now must not lose against its timeout.
            self._collect(0)
            if end := self._record_finished_step(blocker):
                return end
            # The step may have begun a pause instead, which a stop ends.
            is_busy = self._is_busy(blocker)
        endings = [(event, wait) for wait in waits if (event := _ending(wait, poll)) is not None]
        if poll.stop is not None:
            # Nothing overtakes a stop. But the steps that it waits for keep their timeouts.
            endings = [it for it in endings if it[0] < poll.stop or (is_busy and it[1].kind == "timer")]
        if endings:
            event, wait = self._earliest(endings)
            outcome = event.outcome or self._journal.poll([wait], self.cursors).events[wait].outcome
            assert outcome is not None  # noqa: S101
            return self._record_end(wait, outcome)
        if poll.stop is not None and not is_busy:
            stop = Entry("stop")
            stop.key, stop.options = self._pending.stop_key(), [ENDS_SCOPES]
            return self._record(stop)
        return None

    def _earliest(self, endings: list[tuple[Event, Wait]]) -> tuple[Event, Wait]:
        return min(endings, key=lambda ending: ending[0])

    def _has_active_steps(self) -> bool:
        return len(self._running_steps) > len(self._parked_steps) or bool(self._finished_steps)

    def _busy_steps(self) -> Iterator[StepCall]:
        """The steps that a stop waits for."""
        now_ms = self._journal.now_ms()
        yield from self._running_steps - self._parked_steps
        yield from self._finished_steps
        yield from (step for step in self._pending.idle_steps if not self._can_interrupt(step, now_ms))

    def _can_interrupt(self, step: StepCall, now_ms: int) -> bool:
        """Whether a stop can end a step, because it is certainly pausing between two polls or requests."""
        if step.retry is None:
            return False
        is_pausing = step.has_just_failed or step.due_ms > now_ms
        gets_cancellation = step.wake is not None or not self.is_async
        may_end = step.retry.is_polling if step.stop_ends_pause is None else step.stop_ends_pause
        return may_end and is_pausing and gets_cancellation

    def _fresh_poll(self, waits: list[Wait]) -> Poll:
        now_ms = self._journal.now_ms()
        poll = self._poll
        if (
            poll is None
            or now_ms >= poll.now_ms + POLL_INTERVAL_MS
            or any(poll.now_ms < wait.due_ms <= now_ms for wait in waits)
        ):
            self._journal.flush()
            watched = [
                it
                for it in self._pending.waits
                if it.condition is not None and it not in self._pending.changed
            ]
            poll = self._journal.poll(watched, self.cursors)
            self._poll = None if self._pending.changed else poll
        return poll

    def _launch_due_steps(self, blocker: Operation | None) -> None:
        for step in select(self._pending.idle_steps, blocker):
            if step.retry is None or step.due_ms <= self._journal.now_ms():
                self._journal.flush()
                if self._is_leaving():
                    if not self._has_active_steps():
                        raise Abort(
                            Verdict("waiting", "its worker is stopping, so another one will resume it")
                        )
                    # The active steps must end first. But their ends can't be recorded before a blocker's.
                    if blocker is None:
                        return
                del self._pending.idle_steps[step]
                self._running_steps.add(step)
                self._steps.launch(step)

    def _wait(self, blocker: Operation | None) -> None:
        """Wait for a step to end or for a deadline. Suspend the job if it would be idle for long."""
        waits = select(self._pending.waits, blocker)
        # A later poll could cover an event that `_record_event` hasn't seen, and the job would miss its wake.
        poll = self._poll
        if poll is not None and poll.stop is not None:
            waits = [wait for wait in waits if wait.kind == "timer"]
        awaited: list[Wait | StepCall] = [*waits, *select(self._pending.idle_steps, blocker)]
        due_ms = min((operation.due_ms for operation in awaited), default=NEVER)
        now_ms = self._journal.now_ms()
        timeout_ms = max(0, min(POLL_INTERVAL_MS, due_ms - now_ms))
        if self._has_active_steps():
            self._collect(max(_WAIT_MS_MIN, timeout_ms))
        elif not any(_ends_soon(it, now_ms) for it in awaited) or not self._steps.pause(timeout_ms):
            self._suspend(awaited, poll or self._fresh_poll([]), due_ms)
        self._check_open()

    def _collect(self, timeout_ms: int) -> None:
        for step, outcome in self._steps.collect(timeout_ms):
            self._running_steps.remove(step)
            self._parked_steps.discard(step)
            if outcome is not None:
                self._finished_steps[step] = outcome
            elif step.is_cancelled and step.kind != "relay":
                self._finished_steps[step] = CANCELLED
            else:
                self._pending.idle_steps[step] = None
        # Another thread can close the attempt.
        self._check_open()

    def _suspend(self, awaited: list[Wait | StepCall], poll: Poll, due_ms: int) -> NoReturn:
        reasons = {WAITS_FOR.get(it.kind, f"the next try of {describe(it)}") for it in awaited}
        reason = f"waits for {' or '.join(sorted(reasons)[:3])}"
        if any(isinstance(it, Wait) and it.has_skipped for it in awaited):
            reason += f", and {SKIPPED}"
        for retry in (it.retry for it in awaited if isinstance(it, StepCall)):
            if retry is not None and retry.answer:
                if retry.blocks:
                    raise Abort(Verdict("blocked", _provider_waits.blocked_reason(retry.answer)))
                reason = _provider_waits.waiting_reason(retry.answer)
        if any(it.needs_archive for it in awaited):
            reason = _archived.WAITS
        raise Abort(Verdict("waiting", reason, seen=poll.position, wake_ms=due_ms))

    def _record_end(self, operation: Operation, outcome: Outcome) -> Entry:
        end = Entry("end", outcome=outcome)
        if outcome.saw_stop:
            end.saw_stop = True
        try:
            end = self._record(end, operation, outcome.changes)
        except Rejected as rejected:
            if outcome.drafts is not None:
                outcome.drafts.discard()
            if outcome.without_parts is not None:
                return self._record_end(operation, outcome.without_parts)
            if rejected.outcome is None:
                raise
            return self._record(Entry("end", outcome=rejected.outcome), operation)
        if outcome.drafts is not None:
            outcome.drafts.confirm()
        return end

    def _record(
        self, entry: Entry, operation: Operation | None = None, changes: Changes | None = None
    ) -> Entry:
        entry.time_ms = self._journal.now_ms()
        if self._length == self._stored_length:
            self._mark_first(entry)
        if operation is not None:
            entry.key = operation.key
            entry.kind = operation.kind
            entry.name = operation.name
            entry.start = operation.number
            if operation.is_cancelled or operation.jobs or operation.key_reads:
                _add_details(entry, operation)
        if entry.phase == "retry":
            self._journal.stage(entry, operation)
            return entry
        entry.number = self._length + 1
        if self._guess.answers and (branches := self._guess.unrecorded()):
            entry.new_branches = branches
        if changes is None or operation is None:
            self._journal.stage(entry, operation)
        else:
            entry = self._journal.commit(entry, operation, changes)
        self._length = entry.number
        if entry.new_branches:
            self._guess.recorded.update(entry.new_branches)
        return entry

    def _mark_first(self, entry: Entry) -> None:
        """Give an attempt's first entry the time that the function's clock has shown so far."""
        if self._is_first:
            entry.time_ms = self._history.began_ms
        elif self._resumed_ms:
            entry.resumed_ms = self._resumed_ms


def _add_details(entry: Entry, operation: Operation) -> None:
    if operation.is_cancelled:
        entry.is_cancelled = True
    if operation.jobs and not operation.number:
        entry.jobs = operation.jobs
    key_reads = operation.key_reads and operation.key_reads.stored()
    if key_reads and entry.outcome is not None and entry.outcome.status != "ok":
        entry.key_reads = key_reads


def _ends_soon(awaited: Wait | StepCall, now_ms: int) -> bool:
    """Whether it is a short sleep or backoff. Timeouts don't count, because a wake is quicker than a poll."""
    is_pause = isinstance(awaited, StepCall) or (awaited.kind == "timer" and not awaited.limits_work)
    return is_pause and awaited.due_ms <= now_ms + _SHORT_WAIT_MS_MAX


def _ending(wait: Wait, poll: Poll) -> Event | None:
    event = poll.events.get(wait)
    if event is not None and event.time_ms <= wait.due_ms:
        return event
    if wait.due_ms > poll.now_ms:
        return None
    timeout = TIMEOUT_AFTER_SKIP if wait.has_skipped else TIMEOUT
    return Event(wait.due_ms, NEVER, Outcome("ok") if wait.kind == "timer" else timeout)
