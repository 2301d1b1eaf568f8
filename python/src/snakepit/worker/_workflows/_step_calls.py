"""The operation for a call of one of the program's steps."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Iterator, Sequence
from contextvars import copy_context
from typing import Any

from snakepit._proto.session_v1_pb2 import StepResult
from snakepit._running import has_safe_defaults, warn_once
from snakepit._tools import _django
from snakepit._values._copying import SCALARS
from snakepit.worker._jobs._steps import Step
from snakepit.worker._workflows._arguments import Arguments
from snakepit.worker._workflows._model import Abort, Recorded, StepCall, Unstorable, Verdict


class FunctionCall(StepCall):
    """Runs the tries of a step's function, each with its own copy of the arguments, and stores its result.

    `is_concurrent` means that the workflow's other tasks continue meanwhile.
    """

    kind = "step"
    inputs: Arguments
    _connections: Sequence[Any] = ()

    def __init__(
        self, step: Step, positional: tuple[Any, ...], named: dict[str, Any], *, is_concurrent: bool
    ) -> None:
        self._step = step
        # Other tasks can change the originals before or while the step runs.
        self.inputs = self._given = Arguments(step.values, positional, named, step.ignored, detaches=True)
        self.name = step.short_name
        self.arguments = self.inputs.text
        self.passed = (positional, named)
        self.sources = set()
        self.context = copy_context()
        self.timeout_s = step.timeout_s
        if step.is_async:
            self.is_async = True
        elif is_concurrent or step.timeout_s is not None:
            self.is_threaded = True
            if not is_concurrent:
                # The workflow's thread waits for such a step, so it can lend its connections.
                self._connections = _django.connections_of_test_case()

    def preview(self) -> bytes:
        """What the log shows of the arguments."""
        return self.inputs.preview().text

    def code(self) -> Any:
        """Call the function."""
        given = self.inputs
        if given.may_change:
            if given.have_changed():
                problem = f"an argument of step {self.name} has changed since its call"
                raise Abort(Verdict("blocked", f"{problem}; hint: pass it a copy"))
            given = self._given = given.copy()
        if self._connections:
            with _django.borrow(self._connections):
                return self._step.function(*given.positional, **given.named)
        return self._step.function(*given.positional, **given.named)

    def record(self, value: object) -> Recorded:
        """Encode what the function has returned."""
        if self._given.may_change and self._given.have_changed():
            self._report_change()
        if type(value) not in SCALARS and (
            isinstance(value, Iterator | AsyncIterator) or inspect.isawaitable(value)
        ):
            hint = "read or await that inside the step"
            raise Unstorable(f"it returned a {type(value).__name__}; hint: {hint}")
        results = self._step.values.results
        try:
            stored, restored = results.encode(value)
        except Exception:
            try:
                results.encode_item(value)
            except Exception as error:
                raise Unstorable(str(error)) from error
            # It violates the return annotation, which is the program's own check.
            raise
        # The format of earlier jobs can deliver other objects than it reads back.
        return Recorded(stored, restored=[restored] if has_safe_defaults() else None)

    def read(self, recorded: Recorded) -> Any:
        """Decode a stored result."""
        return self._step.values.results.read(recorded.result or StepResult())

    def _report_change(self) -> None:
        if self.inputs.have_changed():
            raise Unstorable("it has changed an argument that can't be copied; hint: return the new value")
        warn_once(
            f"the step {self.name} changes its copy of an argument, which the workflow won't "
            "see; hint: return the new value"
        )
