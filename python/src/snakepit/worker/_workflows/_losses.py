"""Warns when a workflow passes on a value that its copy of an exception has lost.

Values aren't traced. They are only compared with the placeholders in the exceptions delivered so far.
"""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Iterable, Iterator
from typing import Any, Final

from snakepit._tools._workflow import attributes_read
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


class Losses:
    """What the exceptions of one run have lost, by names such as `JSONDecodeError.doc`."""

    def __init__(self, invocation: Invocation, engine: Engine) -> None:
        self._invocation = invocation
        self._engine = engine
        # The attributes with a placeholder.
        self._hidden: set[str] = set()
        # What remains of those that were dropped, or have lost items.
        self._remains: dict[str, object] = {}
        self._has_redacted_message = False

    def __bool__(self) -> bool:
        return bool(self._hidden or self._remains)

    def note(self, error: BaseException, recorded: Recorded) -> None:
        """Examine an exception that the function is about to get."""
        stored = json.loads(recorded.data)
        self._has_redacted_message |= HIDDEN in stored["message"]
        self._hidden.update(_hidden_attributes(error))
        for name in stored.get("incomplete", ()):
            self._remains[_label(error, name)] = vars(error).get(name)
        for problem in _failures.lost_classes(stored):
            warn_of_loss(self._invocation, problem)

    def check_operation(self, operation: Operation) -> None:
        """Check the arguments of a new operation. The journal has the warnings about replayed ones."""
        if self and not self._engine.is_repeating:
            passed = json.loads(operation.arguments) if operation.passed is None else operation.passed
            self.check(passed, "its question" if operation.kind == "ask" else describe(operation))

    def check(self, value: object, target: str) -> None:
        """Warn if a value contains what stands for a lost one."""
        if self and (names := self._find(list(nested(value)))):
            warn_of_loss(
                self._invocation,
                f"passes {' or '.join(sorted(names)[:_NAMES_MAX])} to {target}, but that value was removed "
                "from the stored exception; hint: catch it in the step, and return what the workflow needs",
            )

    def _find(self, values: list[Any]) -> set[str]:
        if self._hidden and any(map(_is_placeholder, values)):
            return self._read_by_code(self._hidden) or self._hidden
        # Ordinary data can look like the following, so the code must also read the attribute.
        suspects = {name for name, rest in self._remains.items() if any(_equals(rest, it) for it in values)}
        if not self._has_redacted_message and any(type(it) is str and HIDDEN in it for it in values):
            suspects |= self._hidden
        return self._read_by_code(suspects)

    def _read_by_code(self, names: Iterable[str]) -> set[str]:
        function = self._invocation.entry.function
        return {name for name in names if name.rpartition(".")[2] in attributes_read(function)}


def _hidden_attributes(error: BaseException) -> Iterator[str]:
    for name, value in _failures.contents(error).items():
        for item in nested(value):
            if _is_placeholder(item):
                yield _label(error, name)
            elif isinstance(item, BaseException) and item is not error:
                yield from _hidden_attributes(item)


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
