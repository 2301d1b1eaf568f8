"""The operations of one attempt that have no end yet."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeVar

from snakepit.worker._workflows._model import Operation, StepCall, Wait, digest

T = TypeVar("T", bound=Operation)


class Pending:
    """`by_key` has all of them. The other collections are ordered subsets."""

    def __init__(self) -> None:
        self._occurrences: dict[str, int] = {}
        self.by_key: dict[str, Operation] = {}
        # Those that need an entry: they are new, were cancelled, or were reopened by a retry.
        self.changed: dict[Operation, None] = {}
        self.waits: dict[Wait, None] = {}
        self.idle_steps: dict[StepCall, None] = {}

    def add(self, operation: Operation) -> None:
        """Give a new operation its key. Equal calls are told apart by their order."""
        call = _call_of(operation)
        count = self._occurrences[call] = self._occurrences.get(call, 0) + 1
        key = operation.key = f"{call}#{count}"
        self.by_key[key] = operation
        self.changed[operation] = None

    def next_key(self, operation: Operation) -> str:
        """The key that `add` would give it."""
        call = _call_of(operation)
        return f"{call}#{self._occurrences.get(call, 0) + 1}"

    def adopt(self, operation: Operation, key: str) -> None:
        """Give an operation a recorded key, which no other one may have now or later."""
        del self.by_key[operation.key]
        if (holder := self.by_key.get(key)) is not None:
            self.add(holder)
        operation.key = key
        self.by_key[key] = operation
        self._reserve(key)

    def _reserve(self, key: str) -> None:
        call, _, count = key.partition("#")
        self._occurrences[call] = max(self._occurrences.get(call, 0), int(count))

    def cancel(self, operation: Operation) -> None:
        """Cancel an operation. One that hasn't started leaves no entry."""
        if not self.has(operation):
            return
        operation.is_cancelled = True
        if operation.start is None:
            self.remove(operation)
        else:
            self.changed[operation] = None

    def remove(self, operation: Operation) -> None:
        """Forget an operation."""
        del self.by_key[operation.key]
        if self.changed:
            self.changed.pop(operation, None)
        if self.waits and isinstance(operation, Wait):
            self.waits.pop(operation, None)
        if self.idle_steps and isinstance(operation, StepCall):
            self.idle_steps.pop(operation, None)

    def has(self, operation: Operation) -> bool:
        """Whether an operation is still pending."""
        return self.by_key.get(operation.key) is operation

    def has_work(self) -> bool:
        """Whether there is more to do than to wait."""
        return len(self.by_key) > len(self.waits) or any(wait.is_cancelled for wait in self.waits)

    def stop_key(self) -> str:
        """Identifies the point at which a stop arrives."""
        return digest("\0".join(sorted(self.by_key)))


def _call_of(operation: Operation) -> str:
    return digest(f"{operation.kind}\0{operation.name}\0{operation.arguments}")


def select(operations: Mapping[T, object], blocker: Operation | None) -> list[T]:
    """The operations that can advance. While one of them blocks the function's thread, no other can."""
    if blocker is None:
        return list(operations)
    return [blocker] if blocker in operations else []  # type: ignore[list-item]
