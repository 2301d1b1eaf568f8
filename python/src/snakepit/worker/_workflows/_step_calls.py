"""Turns the call of a step into an operation."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Iterator
from typing import Any

from snakepit._running import warn_once
from snakepit._tools import _django
from snakepit._values._copying import SCALARS
from snakepit.worker._jobs._steps import Step
from snakepit.worker._workflows._arguments import Arguments
from snakepit.worker._workflows._model import Abort, Recorded, StepCall, StepCode, Unstorable, Verdict


def step_call(
    step: Step, positional: tuple[Any, ...], named: dict[str, Any], *, is_threaded: bool
) -> StepCall:
    """The operation, without its retry options."""
    name = step.short_name
    arguments = Arguments(step.values, positional, named, step.ignored)
    # Other tasks can change the originals before or while the step runs.
    arguments.detach()
    given = arguments
    # The workflow's thread waits for such a step, so it can lend its connections.
    is_threaded_for_timeout = step.timeout_s is not None and not step.is_async and not is_threaded
    connections = _django.connections_of_test_case() if is_threaded_for_timeout else []

    def run() -> Any:
        nonlocal given
        if arguments.have_changed():
            problem = f"an argument of step {name} has changed since its call; hint: pass it a copy"
            raise Abort(Verdict("blocked", problem))
        given = arguments.copy()
        if connections:
            with _django.borrow(connections):
                return step.function(*given.positional, **given.named)
        return step.function(*given.positional, **given.named)

    def record(value: object) -> Recorded:
        if given.have_changed():
            if arguments.have_changed():
                raise Unstorable(
                    "it has changed an argument that can't be copied; hint: return the new value"
                )
            warn_once(
                f"the step {name} changes its copy of an argument, which the workflow won't see; "
                "hint: return the new value"
            )
        return _store(step, value)

    is_threaded = not step.is_async and (is_threaded or step.timeout_s is not None)
    code = StepCode(run, record, step.is_async, is_threaded, step.timeout_s)
    return StepCall(
        "step",
        name,
        arguments.text,
        arguments,
        lambda: arguments.preview().text,
        passed=(positional, named),
        code=code,
    )


def _store(step: Step, value: object) -> Recorded:
    if type(value) not in SCALARS and (
        isinstance(value, Iterator | AsyncIterator) or inspect.isawaitable(value)
    ):
        raise Unstorable(f"it returned a {type(value).__name__}; hint: read or await that inside the step")
    try:
        return Recorded(step.values.results.encode(value, delivers=False)[0])
    except Exception:
        try:
            step.values.results.encode_item(value)
        except Exception as error:
            raise Unstorable(str(error)) from error
        # It violates the return annotation, which is the program's own check.
        raise
