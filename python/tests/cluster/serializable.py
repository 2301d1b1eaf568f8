"""Checks that a history of operations on one session is strictly serializable.

The event log gives the order of all changes, so nothing has to be searched. An operation that has changed the
session must have run on the values before its change. Any other one must have run on the values between two
changes. And none may run before an operation that had ended when it began.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from typing import Any, Literal

from snakepit import LogEvent

State = dict[str, Any]


@dataclass
class Operation:
    """What a caller has seen. All calls with one idempotency key are one operation, with several `answers`.

    `model` does the same to plain values. It replaces those that it changes, and returns the answer. The
    outcome `failed` promises that there was no effect. `ended` is the time of the first answer.
    """

    id: str
    model: Callable[[State], Any]
    began: float
    ended: float = math.inf
    outcome: Literal["answered", "failed", "unknown"] = "unknown"
    answers: list[Any] = field(default_factory=list)


@dataclass(frozen=True)
class Commit:
    """A change in the log: its operation, and all values afterwards."""

    operation: str
    after: State


class NotSerializableError(AssertionError):
    pass


def commits_of(events: Iterable[LogEvent]) -> list[Commit]:
    """The changes of values in the events of a session. The principal of each is the id of its operation."""
    changes = (event for event in events if event.kind.startswith(("Variable", "ListChanged")))
    commits: list[Commit] = []
    state: State = {}
    for (_, principal), group in groupby(changes, lambda event: (event.raft_index, event.cause.principal)):
        state = dict(state)
        for event in group:
            fields = event.fields
            name = fields["name"]
            if event.kind == "VariableDeleted":
                del state[name]
            elif event.kind == "ListChanged":
                before = state.get(name, [])
                items = [*before[: len(before) - fields["removed"]], *fields["items"]]
                state[name] = items[len(items) - fields["length"] :]
            else:
                state[name] = fields["value"]
        commits.append(Commit(principal, state))
    return commits


def check(operations: Sequence[Operation], commits: Sequence[Commit]) -> None:
    """Raise NotSerializableError unless one order of the operations explains all answers and the log."""
    states: list[State] = [{}, *(commit.after for commit in commits)]
    by_id = {operation.id: operation for operation in operations}
    # The place of each operation in the order: 2n on the state n, and 2n + 1 if it leads to the next state.
    places: dict[str, int] = {}
    for number, commit in enumerate(commits):
        operation = by_id.get(commit.operation)
        if operation is None:
            raise NotSerializableError(f"nobody has asked for the change of {commit.operation}")
        if operation.id in places:
            raise NotSerializableError(f"{operation.id} took effect twice")
        if operation.outcome == "failed":
            raise NotSerializableError(f"{operation.id} failed, but took effect")
        if not _explains(operation, states[number], commit.after):
            raise NotSerializableError(
                f"{operation.id} answered {operation.answers} and left {commit.after}, "
                f"but began with {states[number]}"
            )
        places[operation.id] = 2 * number + 1
    answered = [operation for operation in operations if operation.outcome == "answered"]
    for operation in sorted(operations, key=lambda operation: operation.began):
        first = max((places[other.id] for other in answered if other.ended < operation.began), default=0)
        if operation.id in places:
            if places[operation.id] < first:
                raise NotSerializableError(f"{operation.id} took effect before one that had ended earlier")
        elif operation.outcome == "answered":
            # The earliest place leaves the most room for later operations.
            later = range((first + 1) // 2, len(states))
            number = next((n for n in later if _explains(operation, states[n], states[n])), -1)
            if number < 0:
                raise NotSerializableError(
                    f"{operation.id} changed nothing, and no moment of its time explains {operation.answers}"
                )
            places[operation.id] = 2 * number


def _explains(operation: Operation, before: State, after: State) -> bool:
    state = dict(before)
    expected = operation.model(state)
    return state == after and all(answer == expected for answer in operation.answers)
