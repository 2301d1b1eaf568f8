"""Turns the call of a step into an operation."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Iterator, Sequence
from typing import Any

from snakepit._running import has_safe_defaults, warn_once
from snakepit._tools import _django
from snakepit._values._copying import SCALARS
from snakepit.worker._jobs._steps import Step
from snakepit.worker._workflows._arguments import Arguments
from snakepit.worker._workflows._model import Abort, Recorded, StepCall, StepCode, Unstorable, Verdict


def step_call(
    step: Step, positional: tuple[Any, ...], named: dict[str, Any], *, is_threaded: bool
) -> StepCall:
    """The operation, without its retry options."""
    # Other tasks can change the originals before or while the step runs.
    arguments = Arguments(step.values, positional, named, step.ignored, detaches=True)
    tries = _Tries(step, arguments)
    code = StepCode(tries.run, tries.record, step.is_async, timeout_s=step.timeout_s)
    if not step.is_async and (is_threaded or step.timeout_s is not None):
        code.is_threaded = True
        if not is_threaded:
            # The workflow's thread waits for such a step, so it can lend its connections.
            tries.connections = _django.connections_of_test_case()
    return StepCall(
        "step",
        step.short_name,
        arguments.text,
        arguments,
        arguments.preview_text,
        passed=(positional, named),
        code=code,
    )


class _Tries:
    """Runs the tries of one call, each with its own copy of the arguments."""

    connections: Sequence[Any] = ()

    def __init__(self, step: Step, arguments: Arguments) -> None:
        self._step = step
        self._arguments = self._given = arguments

    def run(self) -> Any:
        given = self._arguments
        if given.may_change:
            if given.have_changed():
                problem = f"an argument of step {self._step.short_name} has changed since its call"
                raise Abort(Verdict("blocked", f"{problem}; hint: pass it a copy"))
            given = self._given = given.copy()
        if self.connections:
            with _django.borrow(self.connections):
                return self._step.function(*given.positional, **given.named)
        return self._step.function(*given.positional, **given.named)

    def record(self, value: object) -> Recorded:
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

    def _report_change(self) -> None:
        if self._arguments.have_changed():
            raise Unstorable("it has changed an argument that can't be copied; hint: return the new value")
        warn_once(
            f"the step {self._step.short_name} changes its copy of an argument, which the workflow won't "
            "see; hint: return the new value"
        )
