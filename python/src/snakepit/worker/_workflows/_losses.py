"""Warns when a workflow passes on a value that its copy of an exception has lost.

Values aren't traced. They are only compared with the placeholders in the exceptions delivered so far.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import json
from collections.abc import Iterable, Iterator
from typing import Any, Final

from snakepit._tools._workflow import names_in
from snakepit._values._known_secrets import HIDDEN, nested
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._jobs._hazards import warn_of_loss
from snakepit.worker._workflows import _failures
from snakepit.worker._workflows._engine import Engine
from snakepit.worker._workflows._model import Operation, Recorded, describe

_BYTES: Final = HIDDEN.encode()
# The arguments of a request have bytes in Base64, or as a digest.
_PLACEHOLDERS: Final = frozenset(
    (HIDDEN, base64.b64encode(_BYTES).decode(), hashlib.sha256(_BYTES).hexdigest())
)
_NAMES_MAX: Final = 4
_REMOVED: Final = (
    "but the stored exception has lost that value; "
    "hint: catch it in the step, and return what the workflow needs"
)
_REDACTED: Final = (
    f"in which a likely secret was replaced with {HIDDEN}; "
    "hint: keep secrets out of exceptions, or catch it in the step"
)


class Losses:
    """What the exceptions of one run have lost, by names such as `JSONDecodeError.doc`."""

    def __init__(self, invocation: Invocation, engine: Engine) -> None:
        self._invocation = invocation
        self._engine = engine
        # The attributes with a placeholder.
        self._hidden: set[str] = set()
        # What remains of those that have lost a part.
        self._remains: dict[str, object] = {}
        self._redacted_messages: set[str] = set()
        self.exist = False

    def note(self, error: BaseException, recorded: Recorded) -> None:
        """Examine an exception that the function is about to get."""
        # This searches the program's objects, and a warning must not change how its job ends.
        with contextlib.suppress(Exception):
            self._note(error, json.loads(recorded.data))
        self.exist = bool(self._hidden or self._remains)

    def _note(self, error: BaseException, stored: _failures.Stored) -> None:
        if HIDDEN in stored["message"]:
            self._redacted_messages.add(stored["message"])
        self._hidden.update(_hidden_attributes(error))
        for name in stored.get("incomplete", ()):
            label = _label(error, name)
            if (rest := vars(error).get(name)) is not None:
                self._remains[label] = rest
            elif self._read_by_code([label]):
                # Nothing would tell this None from any other.
                warn_of_loss(self._invocation, f"reads {label}, {_REMOVED}")
        for label in _redacted_attributes(stored):
            warn_of_loss(self._invocation, f"gets {label}, {_REDACTED}")
        for lost in _failures.lost_classes(stored):
            if not self._expects(lost):
                warn_of_loss(self._invocation, lost.explain())

    def check_operation(self, operation: Operation) -> None:
        """Check the arguments of a new operation. The journal has the warnings about replayed ones."""
        if not self._engine.is_repeating:
            passed = json.loads(operation.arguments) if operation.passed is None else operation.passed
            self.check(passed, "its question" if operation.kind == "ask" else describe(operation))

    def check(self, value: object, target: str) -> None:
        """Warn if a value contains what stands for a lost one."""
        with contextlib.suppress(Exception):
            if self.exist and (names := self._find(list(nested(value)))):
                shown = " or ".join(sorted(names)[:_NAMES_MAX])
                warn_of_loss(self._invocation, f"passes {shown} to {target}, {_REMOVED}")

    def _find(self, values: list[Any]) -> set[str]:
        if self._hidden and any(map(_is_placeholder, values)):
            return self._read_by_code(self._hidden) or self._hidden
        # Ordinary data can look like the following, so the code must also read the attribute.
        suspects = {name for name, rest in self._remains.items() if any(_equals(rest, it) for it in values)}
        if any(map(self._quotes_placeholder, values)):
            suspects |= self._hidden
        return self._read_by_code(suspects)

    def _quotes_placeholder(self, value: object) -> bool:
        """Whether a text has a placeholder that isn't from a redacted message."""
        if type(value) is not str or HIDDEN not in value:
            return False
        for message in self._redacted_messages:
            value = "" if value in message else value.replace(message, "")
        return HIDDEN in value

    def _expects(self, lost: _failures.LostClass) -> bool:
        """Whether the code follows the warning's hint already, by naming only the library's base class."""
        names = names_in(self._invocation.entry.function).everything
        library, _, base = lost.base.rpartition(".")
        return bool(library) and base in names and lost.name not in names

    def _read_by_code(self, names: Iterable[str]) -> set[str]:
        function = self._invocation.entry.function
        return {name for name in names if name.rpartition(".")[2] in names_in(function).attributes}


def _hidden_attributes(error: BaseException) -> Iterator[str]:
    for name, value in _failures.contents(error).items():
        for item in nested(value):
            if _is_placeholder(item):
                yield _label(error, name)
            elif isinstance(item, BaseException) and item is not error:
                yield from _hidden_attributes(item)


def _redacted_attributes(stored: _failures.Stored) -> Iterator[str]:
    """Those of the program's own exceptions, also in causes and groups. A handler may only compare them."""
    for part in nested(stored):
        if isinstance(part, dict) and part.get("is_own") is True:
            kind = part.get("lost_class") or part["class"].rpartition(":")[2]
            yield from (f"{kind}.{name}" for name in part.get("redacted", ()))


def _label(error: BaseException, attribute: str) -> str:
    """A handler reads a private attribute through the property of the same name."""
    return f"{type(error).__name__}.{attribute.rpartition('__')[2].lstrip('_')}"


def _is_placeholder(value: object) -> bool:
    return value in _PLACEHOLDERS if type(value) is str else type(value) is bytes and value == _BYTES


def _equals(first: object, second: object) -> bool:
    try:
        return type(first) is type(second) and bool(first == second)
    except Exception:
        # Arrays have no truth value.
        return False
