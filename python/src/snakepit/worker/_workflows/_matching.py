"""Finds the call that a stored entry belongs to, or explains why there is none."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Iterable, Sequence
from typing import Final

from snakepit.worker._workflows._model import Entry, Operation, describe
from snakepit.worker._workflows._pending import Pending, select

NOT_DETERMINISTIC: Final = (
    "the release is the same, so the code isn't deterministic: use snakepit.now(), put random values and "
    "settings in steps, and deploy that; then see `snakepit job retry --from STEP`"
)


class Matcher:
    """An entry belongs to the call with its key, or else to the oldest new call that fits it loosely."""

    def __init__(self, pending: Pending, upcoming: Iterable[Entry]) -> None:
        self._pending = pending
        self._upcoming = upcoming
        # Up to this entry, timers are matched by their order alone.
        self._ordered_until = 0

    def find(self, entry: Entry, blocker: Operation | None) -> Operation | None:
        """The entry's operation. After a loose match, it has another key than the entry."""
        exact = self._pending.by_key.get(entry.key)
        if blocker is not None and blocker is not exact:
            exact = None
        if entry.phase != "start" or (exact is not None and entry.kind != "timer"):
            return exact
        new = self._pending.changed if blocker is None else select(self._pending.changed, blocker)
        oldest = next(filter(functools.partial(fits, entry), new), None)
        if entry.kind != "timer" or exact is oldest or self._durations_differ(entry):
            return oldest
        return exact

    def _durations_differ(self, entry: Entry) -> bool:
        """Whether timers that began together have other durations now. An equal one is then a coincidence."""
        if entry.number > self._ordered_until:
            starts = [entry, *itertools.takewhile(lambda it: it.phase == "start", self._upcoming)]
            if any(it.kind == "timer" and it.key not in self._pending.by_key for it in starts):
                self._ordered_until = starts[-1].number
        return entry.number <= self._ordered_until

    def describe_reached(self, entry: Entry, blocker: Operation | None) -> tuple[str, list[str]]:
        """What the code does instead of an entry, and the names of the arguments that differ."""
        pending = self._pending
        reached = [blocker] if blocker is not None else [*pending.changed, *pending.by_key.values()]
        for it in reached:
            if it.start is None and (it.kind, it.name) == (entry.kind, entry.name) and it.key != entry.key:
                names = [] if it.inputs is None else it.inputs.differences(entry)
                return "calls it with other arguments", names or []
        if reached and reached[0].kind == entry.kind == "signal":
            return "waits for another variable", []
        return f"reaches {describe(reached[0])}" if reached else "waits for something else", []


def explain(entry: Entry, release: str, instead: str, arguments: Sequence[str] = ()) -> tuple[str, str]:
    """The problem and the hint for a job whose code doesn't retrace this entry."""
    author = f"release {entry.release}" if entry.release else "an earlier run"
    recorded = "a stop" if entry.phase == "stop" else describe(entry)
    problem = f"{author} recorded {recorded} as entry {entry.number}, but the code now {instead}"
    hint = 'keep the old calls for open jobs with `if changed("…")`'
    if names := ", ".join(arguments):
        problem += f" ({names})"
    # `ignore` is never suggested, because a journal doesn't show what tells a call from those still to come.
    recorded_names = [name for name in arguments if name in (entry.digests or ())]
    if 0 < len(recorded_names) < len(arguments):
        hint += ", or give a renamed parameter its old name"
    return problem, NOT_DETERMINISTIC if entry.is_from(release) else f"{hint}, or roll back"


def fits(start: Entry, operation: Operation) -> bool:
    """Whether a new call differs from a start entry only in what doesn't identify it."""
    if operation.start is not None or (operation.kind, operation.name) != (start.kind, start.name):
        return False
    return start.kind == "timer" or (
        operation.inputs is not None and operation.inputs.differences(start) == []
    )
