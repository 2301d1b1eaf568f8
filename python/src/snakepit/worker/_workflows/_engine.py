"""The replay engine. A workflow's function learns about the world only through journal entries.

The engine delivers one entry, and lets the function run until all its tasks are blocked. Stored entries come
first, and new ones take the same path. Three rules make an interrupted run equal an uninterrupted one:

1. Nothing new happens until the whole journal has been retraced.
2. An entry may be delivered before it is committed. But it is committed before any further effect, before the
   engine waits, and before the attempt ends.
3. An attempt's verdict is fixed before its function unwinds, and no operation begins afterwards.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import sys
import threading
from collections import Counter, deque
from collections.abc import Callable, Iterable
from typing import Any, Final, NoReturn

from snakepit.worker._jobs import _collector
from snakepit.worker._workflows._model import (
    CANCELLED,
    NEVER,
    RUNS_CODE,
    TIMEOUT,
    Abort,
    Closed,
    Entry,
    Event,
    History,
    Journal,
    Operation,
    Outcome,
    Poll,
    Rejected,
    Steps,
    Verdict,
)
from snakepit.worker._workflows._unwinding import Unwinder

# How often waits are polled while steps run. A suspended job is woken instead.
POLL_INTERVAL_MS: Final = 200
_WAIT_MS_MIN: Final = 5
_BACKOFF_MS_MAX: Final = 600_000
_WAITS_FOR: Final = {"timer": "a timer", "signal": "a variable", "ask": "an answer", "jobs": "other jobs"}
_DIVERGENCE_HINT: Final = (
    "roll back, or restore that call and run `snakepit job retry`; "
    "put clocks and random values in steps, and sort sets"
)


class Engine:
    """One attempt of a workflow. A dry run retraces the journal, and ends where anything new would happen."""

    def __init__(self, history: History, journal: Journal, steps: Steps, *, is_dry_run: bool = False) -> None:
        self._history = history
        self._journal = journal
        self._steps = steps
        self._is_dry_run = is_dry_run
        self._length = len(history.entries)
        self._replay = _without_reopened(history.entries)
        self._must_reopen = (
            history.is_retried and bool(self._replay) and _is_step_failure(history.entries[-1])
        )
        if self._must_reopen:
            self._replay.pop()

        self._occurrences: Counter[str] = Counter()
        # All operations without an end, by key. The other collections are ordered subsets.
        self._pending: dict[str, Operation] = {}
        # Those that are new, were cancelled, or must be watched again.
        self._changed: dict[Operation, None] = {}
        self._waits: dict[Operation, None] = {}
        self._idle_steps: dict[Operation, None] = {}
        self._running_steps: set[Operation] = set()
        self._finished_steps: dict[Operation, Outcome] = {}
        self._poll: Poll | None = None
        self._unwinder = Unwinder()
        self._first_ms: int | None = None

        self.thread = threading.get_ident()
        self.cursors = dict(history.cursors)
        # The function's clock: the time from the first entry to the latest delivered one.
        self.elapsed_ms = 0
        # Set while an async function runs. It delivers a stop.
        self.cancel_main: Callable[[], object] | None = None
        self.is_stopped = False
        self.verdict: Verdict | None = None

    def run(self, function: Callable[[], Any]) -> Verdict:
        """Run the workflow's function, and commit what it has recorded."""
        _collector.watch()
        try:
            ending = Verdict("returned", value=function())
        except asyncio.CancelledError:
            ending = Verdict("cancelled")
        except BaseException as error:
            # Dropping the traceback closes a suspended function's generators now.
            ending = self.verdict or Verdict("raised", value=error)
        if self._replay:
            with contextlib.suppress(Closed):
                self._diverge(
                    self._replay[0],
                    f"raises {type(ending.value).__name__}" if ending.state == "raised" else "ends",
                )
        self.verdict = self.verdict or ending
        try:
            if self.verdict.state != "interrupted":
                self._journal.flush()
        except Abort as abort:
            self.verdict = abort.verdict
        return self.verdict

    # --- what the function calls ---

    def issue(self, operation: Operation) -> None:
        """Add an operation. Equal calls are told apart by their order."""
        _collector.refuse(_describe(operation))
        self.check_open()
        if threading.get_ident() != self.thread:
            self.block(f"{_describe(operation)} was called from another thread", "use asyncio.gather")
        call = _digest([operation.kind, operation.name, operation.arguments])
        self._occurrences[call] += 1
        operation.key = f"{call}#{self._occurrences[call]}"
        self._pending[operation.key] = operation
        self._changed[operation] = None

    def call(self, operation: Operation) -> Outcome:
        """Perform an operation, while all other tasks pause."""
        self.issue(operation)
        while operation.outcome is None:
            self.advance(operation)
        return operation.outcome

    async def call_async(self, operation: Operation) -> Outcome:
        """Perform an operation. If the task is cancelled, a step still ends before its caller goes on."""
        self.issue(operation)
        cancellation = None
        while operation.key in self._pending:
            has_ended = asyncio.Event()
            operation.wake = has_ended.set
            try:
                with contextlib.nullcontext() if cancellation is None else _anyio_shield():
                    await has_ended.wait()
            except asyncio.CancelledError as error:
                self.check_open()
                cancellation = error
                self.cancel(operation)
                if operation.kind not in RUNS_CODE:
                    break
        if cancellation is not None:
            raise cancellation
        assert operation.outcome is not None  # noqa: S101
        return operation.outcome

    def cancel(self, operation: Operation) -> None:
        """Cancel an operation. One that hasn't started leaves no entry."""
        if operation.key not in self._pending:
            return
        operation.is_cancelled = True
        if operation.start is None:
            self._forget(operation)
        else:
            self._changed[operation] = None

    def block(self, problem: str, hint: str) -> NoReturn:
        """End the attempt, because the workflow can't go on safely."""
        self._close(Verdict("blocked", f"{problem}; hint: {hint}"))

    def check_open(self) -> None:
        """Raise `Closed` if the attempt is over."""
        if self.verdict is not None:
            self._unwinder.unwind()

    def has_work(self) -> bool:
        """Whether there is more to do than to wait."""
        return len(self._pending) > len(self._waits) or any(wait.is_cancelled for wait in self._waits)

    def advance(self, only: Operation | None = None) -> None:
        """Deliver the next entry. `only` is the operation that blocks the function's thread, if any."""
        self.check_open()
        try:
            entry = self._replay.popleft() if self._replay else self._next_entry(only)
        except Abort as abort:
            self._close(abort.verdict)
        except Exception as error:
            # The function would take this for the operation's outcome, although the journal doesn't have it.
            self.block(f"the worker has raised {type(error).__name__}", "run `snakepit job retry`")
        self._deliver(entry, only)

    # --- stored and new entries ---

    def _deliver(self, entry: Entry, only: Operation | None) -> None:
        if self._first_ms is None:
            self._first_ms = entry.time_ms
        self.elapsed_ms = max(self.elapsed_ms, entry.time_ms - self._first_ms)
        if entry.phase == "stop":
            self._deliver_stop(entry, only)
            return
        operation = self._pending.get(entry.key)
        if operation is None or only not in (None, operation):
            self._diverge(entry, self._describe_reached(entry, only))
        if operation.is_cancelled != entry.is_cancelled:
            self._diverge(entry, "cancels it" if operation.is_cancelled else "doesn't cancel it")
        if entry.outcome is None:
            self._deliver_start(entry, operation)
            return
        self._forget(operation)
        operation.outcome = entry.outcome
        if operation.kind == "signal" and entry.outcome.position:
            self.cursors[operation.channel] = entry.outcome.position
            self._poll = None
        if operation.wake is not None:
            operation.wake()

    def _deliver_start(self, entry: Entry, operation: Operation) -> None:
        operation.start = entry
        operation.options = entry.options
        self._changed.pop(operation, None)
        if operation.kind in RUNS_CODE:
            operation.retry = self._history.retries.get(entry.number)
            self._idle_steps[operation] = None
            return
        self._waits[operation] = None
        if operation.condition is not None:
            self._poll = None
            if entry.number <= len(self._history.entries) and entry.number not in self._history.open_waits:
                self._changed[operation] = None

    def _deliver_stop(self, entry: Entry, only: Operation | None) -> None:
        if entry.key != _digest(sorted(self._pending)) or (only is None) == (self.cancel_main is None):
            self._diverge(entry, self._describe_reached(entry, only))
        self._poll = None
        self.is_stopped = True
        if self.cancel_main is not None:
            self.cancel_main()
        elif only is not None:
            self.cancel(only)

    def _forget(self, operation: Operation) -> None:
        del self._pending[operation.key]
        for subset in (self._changed, self._waits, self._idle_steps):
            subset.pop(operation, None)

    def _describe_reached(self, entry: Entry, only: Operation | None) -> str:
        reached = [only] if only is not None else [*self._changed, *self._pending.values()]
        if any((it.kind, it.name) == (entry.kind, entry.name) and it.key != entry.key for it in reached):
            return "calls it with other arguments"
        return f"reaches {_describe(reached[0])}" if reached else "waits for something else"

    def _diverge(self, entry: Entry, instead: str) -> NoReturn:
        author = f"release {entry.release}" if entry.release else "an earlier run"
        recorded = "a stop" if entry.phase == "stop" else _describe(entry)
        self.block(
            f"{author} recorded {recorded} as entry {entry.number}, but the code now {instead}",
            _DIVERGENCE_HINT,
        )

    def _close(self, verdict: Verdict) -> NoReturn:
        self.verdict = self.verdict or verdict
        raise Closed from None

    # --- new entries; only this part has effects ---

    def _next_entry(self, only: Operation | None) -> Entry:
        if self._is_dry_run:
            self._close(Verdict("waiting"))
        if not self._pending:
            self.block(
                "the workflow awaits something that is neither a step nor a wait", "move that into a step"
            )
        if self._must_reopen:
            self._must_reopen = False
            self._record(Entry("reopen"))
        while True:
            self.check_open()
            entry = self._record_change(only) or self._record_finished_step(only) or self._record_event(only)
            if entry is not None:
                return entry
            self._launch_due_steps(only)
            self._wait(only)

    def _record_change(self, only: Operation | None) -> Entry | None:
        while (operation := _first(self._changed, only)) is not None:
            del self._changed[operation]
            if operation.kind == "session":
                return self._execute(operation)
            if operation.start is None:
                deadline_ms = min(NEVER, self._journal.now_ms() + operation.timeout_ms)
                return self._record(
                    Entry("start", deadline_ms=deadline_ms, options=operation.options), operation
                )
            if not operation.is_cancelled:
                # The job has ended, which closed its waits, and was retried.
                self._record(Entry("retry", deadline_ms=operation.due_ms), operation)
            elif operation.kind == "relay" or operation in self._finished_steps:
                continue
            elif operation in self._running_steps:
                self._journal.flush()
                self._steps.cancel(operation)
            else:
                return self._record_end(operation, CANCELLED)
        return None

    def _execute(self, operation: Operation) -> Entry:
        while True:
            with contextlib.suppress(Rejected):
                return self._record_end(operation, operation.action())

    def _record_finished_step(self, only: Operation | None) -> Entry | None:
        while (step := _first(self._finished_steps, only)) is not None:
            outcome = self._finished_steps.pop(step)
            retry = self._plan_retry(step, outcome)
            if retry is None:
                return self._record_end(step, outcome)
            step.retry = self._record(retry, step)
            step.has_just_failed = True
            self._idle_steps[step] = None
        return None

    def _plan_retry(self, step: Operation, outcome: Outcome) -> Entry | None:
        previous = step.retry or Entry("retry")
        retry = outcome.retry
        if retry is None or step.is_cancelled or (not retry.is_polling and previous.failures >= step.retries):
            return None
        delay_ms = retry.delay_ms
        if delay_ms is None:
            doublings = min(40, previous.tries if retry.is_polling else previous.failures)
            delay_ms = min(step.retry_delay_ms << doublings, max(step.retry_delay_ms, _BACKOFF_MS_MAX))
        return Entry(
            "retry",
            outcome=outcome,
            deadline_ms=min(NEVER, self._journal.now_ms() + delay_ms),
            tries=previous.tries + 1,
            failures=previous.failures + (0 if retry.is_polling else 1),
            is_polling=retry.is_polling,
        )

    def _record_event(self, only: Operation | None) -> Entry | None:
        """End the wait whose event or deadline came first, or deliver a stop."""
        now_ms = self._journal.now_ms()
        waits = _select(self._waits, only)
        is_busy = self._has_active_steps() or not all(
            self._can_interrupt(step, now_ms) for step in _select(self._idle_steps, only)
        )
        if is_busy and all(wait.condition is None and wait.due_ms > now_ms for wait in waits):
            return None
        poll = self._fresh_poll(waits)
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
            return self._record(Entry("stop", key=_digest(sorted(self._pending))))
        return None

    def _earliest(self, endings: list[tuple[Event, Operation]]) -> tuple[Event, Operation]:
        return min(endings, key=lambda ending: ending[0])

    def _has_active_steps(self) -> bool:
        return bool(self._running_steps or self._finished_steps)

    def _can_interrupt(self, step: Operation, now_ms: int) -> bool:
        """Whether a stop can end a step, because it is certainly pausing between two polls."""
        is_pausing = step.has_just_failed or step.due_ms > now_ms
        gets_cancellation = step.wake is not None or self.cancel_main is None
        return step.retry is not None and step.retry.is_polling and is_pausing and gets_cancellation

    def _fresh_poll(self, waits: list[Operation]) -> Poll:
        now_ms = self._journal.now_ms()
        poll = self._poll
        if (
            poll is None
            or now_ms >= poll.now_ms + POLL_INTERVAL_MS
            or any(poll.now_ms < wait.due_ms <= now_ms for wait in waits)
        ):
            self._journal.flush()
            watched = [it for it in self._waits if it.condition is not None and it not in self._changed]
            poll = self._journal.poll(watched, self.cursors)
            self._poll = None if self._changed else poll
        return poll

    def _launch_due_steps(self, only: Operation | None) -> None:
        now_ms = self._journal.now_ms()
        for step in _select(self._idle_steps, only):
            if step.due_ms <= now_ms:
                self._journal.flush()
                del self._idle_steps[step]
                self._running_steps.add(step)
                self._steps.launch(step)

    def _wait(self, only: Operation | None) -> None:
        """Wait for a step to end or for a deadline. If no step is running, suspend the job."""
        self._journal.flush()
        waits = _select(self._waits, only)
        # A later poll could cover an event that `_record_event` hasn't seen, and the job would miss its wake.
        poll = self._poll
        if poll is not None and poll.stop is not None:
            waits = [wait for wait in waits if wait.kind == "timer"]
        awaited = [*waits, *_select(self._idle_steps, only)]
        due_ms = min((operation.due_ms for operation in awaited), default=NEVER)
        if not self._has_active_steps():
            self._suspend(awaited, poll or self._fresh_poll([]), due_ms)
            return
        timeout_ms = max(_WAIT_MS_MIN, min(POLL_INTERVAL_MS, due_ms - self._journal.now_ms()))
        for step, outcome in self._steps.collect(timeout_ms):
            self._running_steps.remove(step)
            self._finished_steps[step] = outcome

    def _suspend(self, awaited: list[Operation], poll: Poll, due_ms: int) -> None:
        reasons = {_WAITS_FOR.get(it.kind, f"the next try of {_describe(it)}") for it in awaited}
        reason = f"waits for {' or '.join(sorted(reasons)[:3])}"
        self._close(Verdict("waiting", reason, seen=poll.position, wake_ms=due_ms))

    def _record_end(self, operation: Operation, outcome: Outcome) -> Entry:
        try:
            return self._record(Entry("end", outcome=outcome), operation, outcome.changes)
        except Rejected as rejected:
            if rejected.outcome is None:
                raise
            return self._record(Entry("end", outcome=rejected.outcome), operation)

    def _record(self, entry: Entry, operation: Operation | None = None, changes: Any = None) -> Entry:
        self.check_open()
        entry.time_ms = self._journal.now_ms()
        entry.number = 0 if entry.phase == "retry" else self._length + 1
        if operation is not None:
            entry.key = operation.key
            entry.kind = operation.kind
            entry.name = operation.name
            entry.start = operation.number
            entry.is_cancelled = operation.is_cancelled
        if operation is None or changes is None:
            self._journal.stage(entry, operation)
        else:
            entry = self._journal.commit(entry, operation, changes)
        self._length = entry.number or self._length
        return entry


def _anyio_shield() -> contextlib.AbstractContextManager[object]:
    """AnyIO cancels a task in every iteration of the loop, which would delay each entry."""
    scope = getattr(sys.modules.get("anyio"), "CancelScope", None)
    return contextlib.nullcontext() if scope is None else scope(shield=True)


def _without_reopened(entries: list[Entry]) -> deque[Entry]:
    """The entries to deliver."""
    kept: deque[Entry] = deque()
    for entry in entries:
        if entry.phase == "reopen":
            kept.pop()
        elif entry.phase != "restart":
            kept.append(entry)
    return kept


def _is_step_failure(entry: Entry) -> bool:
    has_failed = entry.outcome is not None and entry.outcome.status == "raised"
    return entry.kind in RUNS_CODE and has_failed and not entry.is_cancelled


def _ending(wait: Operation, poll: Poll) -> Event | None:
    event = poll.events.get(wait)
    if event is not None and event.time_ms <= wait.due_ms:
        return event
    if wait.due_ms > poll.now_ms:
        return None
    return Event(wait.due_ms, NEVER, Outcome("ok") if wait.kind == "timer" else TIMEOUT)


def _select(operations: dict[Operation, Any], only: Operation | None) -> list[Operation]:
    if only is None:
        return list(operations)
    return [only] if only in operations else []


def _first(operations: dict[Operation, Any], only: Operation | None) -> Operation | None:
    if only is None:
        return next(iter(operations), None)
    return only if only in operations else None


def _describe(operation: Operation | Entry) -> str:
    """Names of variables and sessions often come from a job's arguments, which not everybody may see."""
    if operation.kind in _WAITS_FOR:
        return f"a wait for {_WAITS_FOR[operation.kind]}"
    return f"step {operation.name}" if operation.kind == "step" else f"session.{operation.name}"


def _digest(parts: Iterable[str]) -> str:
    return hashlib.sha256("\0".join(parts).encode()).hexdigest()[:32]
