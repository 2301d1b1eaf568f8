"""A retry cuts the journal: a `cut` entry drops the entries from its `start` on."""

from __future__ import annotations

import itertools
from collections import Counter, deque
from collections.abc import Reversible, Sequence
from typing import Final

from snakepit.worker._workflows._matching import fits
from snakepit.worker._workflows._model import NEVER, RUNS_CODE, Entry, History, Operation, Outcome, Wait

_VALUE_READS: Final = ("get", "get_many", "last", "list_variables")


def final_failure(entries: Reversible[Entry]) -> int:
    """The number of the earliest failure or expired timeout after which operations only ended, or 0."""
    earliest = 0
    has_cancelled_work = False
    for end in itertools.takewhile(lambda entry: entry.start, reversed(entries)):
        has_timed_out = end.kind == "jobs" and end.outcome is not None and end.outcome.status == "timeout"
        if end.is_cancelled:
            has_cancelled_work |= end.kind in (*RUNS_CODE, "jobs")
        elif end.has_failed or has_timed_out or (end.kind == "timer" and has_cancelled_work):
            earliest = end.number
    return earliest


def _outdated_reads(entries: Reversible[Entry]) -> int:
    """If the last entry is a failed assignment, the number of the first of the reads before it, or 0."""
    newest_first = reversed(entries)
    last = next(newest_first)
    if (last.kind, last.name) != ("session", "set") or last.outcome is None or last.outcome.status == "ok":
        return 0
    reads = itertools.takewhile(lambda it: it.kind == "session" and it.name in _VALUE_READS, newest_first)
    return min((read.number for read in reads), default=0)


class Remainder:
    """What counts of a history, after its stored cuts and that of a new retry."""

    def __init__(self, history: History) -> None:
        # The entries to replay.
        self.entries: deque[Entry] = deque()
        # By key: how often a success was dropped along with its start.
        self.repeats: Counter[str] = Counter()
        # The dropped successes: by the number of their start if that remains, and all of them by key.
        self._carried: dict[int, Outcome] = {}
        self.dropped: dict[str, Outcome] = {}
        # By key: the dropped starts of steps that hadn't succeeded, and haven't begun again.
        self._unfinished: dict[str, Entry] = {}
        # By key: the `key_reads` of a step's latest failure that is not replayed.
        self.key_reads: dict[str, Sequence[str]] = {}
        self._began_ms = history.began_ms
        # The function's clock after the last entry. New code gets the current time. Code that a cut repeats
        # gets the same as before, so that its calls keep their keys.
        self.resumed_ms = history.began_ms
        self._cuts: list[Entry] = []
        for entry in history.entries:
            self._apply(entry)

        self.retries = history.retries
        self.key_reads.update((it.key, it.key_reads) for it in self.retries.values())
        self.new_cut = self._plan_retry(history) if history.is_retried and self.entries else None
        if self.new_cut is not None:
            self._apply(self.new_cut)
            self.retries = {}

    def kept_outcome(self, operation: Operation) -> Outcome | None:
        """The outcome of an operation that isn't repeated, although its end was dropped."""
        if operation.is_submit:
            return self.dropped.get(operation.key)
        return self._carried.get(operation.number)

    def take_key(self, step: Operation) -> str:
        """The key for a new step. If it repeats a failed one loosely, it keeps that idempotency key."""
        if self._unfinished.pop(step.key, None) is None and step.key not in self.dropped:
            for key, start in reversed(self._unfinished.items()):
                if not key.startswith(step.call) and fits(start, step):
                    return self._unfinished.pop(key).key
        return step.key

    def renew_deadline(self, wait: Wait) -> None:
        """Start a timeout again if it had expired at a cut. It would end the retried work at once."""
        for cut in self._cuts:
            if wait.limits_work and wait.number < cut.start and wait.due_ms <= cut.time_ms:
                wait.due_ms = min(NEVER, cut.time_ms + wait.timeout_ms)

    def _plan_retry(self, history: History) -> Entry | None:
        """Cut at the final failure. Any cut ends all backoffs."""
        last = history.entries[-1]
        start = final_failure(self.entries) or _outdated_reads(self.entries)
        if not start and all(retry.outcome is None for retry in history.retries.values()):
            return None
        return Entry("cut", last.number + 1, history.began_ms, start=start)

    def _apply(self, entry: Entry) -> None:
        if entry.phase == "cut":
            self._cuts.append(entry)
            while self.entries and 0 < entry.start <= self.entries[-1].number:
                self._drop(self.entries.pop())
        elif entry.phase == "reopen":
            # Stored journals have this entry where a retry has dropped only the last failure.
            self._drop(self.entries.pop())
        elif entry.phase != "restart":
            self.entries.append(entry)
            self.resumed_ms = self._began_ms
            self._unfinished.pop(entry.key, None)

    def _drop(self, entry: Entry) -> None:
        self.resumed_ms = entry.resumed_ms
        if entry.outcome is None:
            if self._carried.pop(entry.number, None) is not None:
                self.repeats[entry.key] += 1
            elif entry.kind == "step":
                self._unfinished[entry.key] = entry
        elif entry.outcome.status == "ok" and not entry.has_failed:
            self.dropped[entry.key] = entry.outcome
            if entry.kind in (*RUNS_CODE, "ask"):
                self._carried[entry.start] = entry.outcome
        else:
            self.key_reads[entry.key] = entry.key_reads
