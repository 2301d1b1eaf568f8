"""The variables that a node has sent with the call of an atomic tool, and what the tool has used of them."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Final, NamedTuple

from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._proto.worker_v1_pb2 import Call

# The limit of `Result.asked`.
_ASKED_MAX: Final = 64
_NAME_CHARS_MAX: Final = 256
_COUNT_MAX: Final = 2**32 - 1
# A tool that reads later asks its node. So slow work before its reads does not make conflicts more likely.
FRESH_S = 0.05


class Uncommitted(NamedTuple):
    """A variable as earlier links of a chain have left it."""

    # It has no id. None: it was deleted.
    variable: pb.Variable | None
    # If it has rules of access: the principal and the tool that may see the change.
    reader: tuple[str, str] | None


class Sent:
    """What one call can read without a request. In `changes`, None is a change whose result is not known."""

    __slots__ = (
        "_began",
        "_call",
        "_is_complete",
        "asked",
        "chained",
        "changes",
        "has_requested",
        "is_void",
        "state",
        "tails",
        "used",
        "variables",
        "wholes",
    )

    def __init__(self, call: Call, changes: Mapping[str, Uncommitted | None]) -> None:
        self._call = call
        self._began = time.monotonic()
        values = call.values
        self.state = values.state
        self._is_complete = values.complete
        self.variables: dict[str, pb.Variable | None] = {}
        for variable in values.variables[:]:
            self.variables[variable.name] = variable
        for name in values.missing[:]:
            self.variables[name] = None
        self.changes = changes
        # The call may have seen a later moment, so it must not use any more of them.
        self.is_void = not values.HasField("state")
        self.has_requested = False
        # The variables that the tool has got, in order, and the names of those that are not committed.
        self.used: dict[str, pb.Variable | None] = {}
        self.chained: list[str] = []
        self.asked: dict[str, None] = {}
        # How many last items the tool has wanted of each list, and the names that it has read in another way.
        self.tails: dict[str, int] = {}
        self.wholes: set[str] = set()

    @property
    def reader(self) -> tuple[str, str]:
        """What rules of access know of the call."""
        return self._call.principal, self._call.tool

    def is_usable(self) -> bool:
        """Whether the tool may get more values. A link that has used uncommitted ones has no other source."""
        if not self.chained and time.monotonic() - self._began > FRESH_S:
            self.is_void = True
        return not self.is_void

    def has(self, name: str) -> bool:
        """Whether the node has sent the variable, or has said that it is missing."""
        if name in self.variables:
            return True
        # A request also finds a variable by its id, and refuses what is no name.
        return (
            self._is_complete
            and _is_name(name)
            and not any(variable is not None and variable.id == name for variable in self.variables.values())
        )

    def tail(self, name: str) -> pb.Variable | None:
        """A list with only its last items, if the node has sent it and the tool may use it."""
        if name in self.changes or not self.is_usable():
            return None
        return next((tail for tail in self._call.values.tails if tail.name == name), None)

    def change(self, name: str) -> Uncommitted | None:
        """The result of a name in `changes`. None if it is not known, or if this call may not see it."""
        change = self.changes[name]
        return change if change is None or change.reader is None or change.reader == self.reader else None

    def use(self, name: str) -> bool:
        """Add a name that it `has` to `used`. False if an earlier link has changed it in an unknown way."""
        if name in self.used:
            return True
        if name not in self.changes:
            self.used[name] = self.variables.get(name)
            return True
        change = self.change(name)
        if change is None:
            return False
        self.chained.append(name)
        self.used[name] = change.variable
        return True

    def note_tail(self, name: str, count: int) -> None:
        """Note a read of the last items of a list, so that the node can send these with later calls."""
        if len(self.tails) < _ASKED_MAX and _is_name(name):
            self.tails[name] = max(self.tails.get(name, 0), min(count, _COUNT_MAX))

    def note_asked(self, name: str) -> None:
        """Note a name that needs a request, so that the node can send it with later calls."""
        if len(self.asked) < _ASKED_MAX and _is_name(name):
            self.asked[name] = None


def _is_name(name: object) -> bool:
    return isinstance(name, str) and 0 < len(name) <= _NAME_CHARS_MAX and name.isprintable()
