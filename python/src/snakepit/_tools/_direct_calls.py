"""Blocks a workflow that calls a durable tool as a function, which every replay would run again."""

from __future__ import annotations

import contextlib
import functools
import inspect
import weakref
from collections.abc import Callable
from types import MethodType
from typing import Any, Final, cast

from snakepit._running import has_safe_defaults, workflow_body
from snakepit._tools._tool import F, metadata_of

# An attribute would also mark the functions of other decorators, which copy attributes.
_GUARDS: Final[weakref.WeakSet[Callable[..., Any]]] = weakref.WeakSet()


def guarded(function: F) -> F:
    """Wrap a marked function with the check, which a workflow or a step doesn't need.

    Generators and other callables must keep their type, so only tests and `snakepit dev` see their calls.
    """
    marked = metadata_of(function)
    if marked is None or "snakepit.workflow" in marked.metadata or not inspect.isfunction(function):
        return function
    is_step = function.__globals__.get("__name__") == "snakepit.worker._jobs._steps"
    if is_step or inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        return cast(F, function)

    def call(*positional: Any, **named: Any) -> Any:
        _refuse_in_workflow(function.__name__)
        return function(*positional, **named)

    async def call_async(*positional: Any, **named: Any) -> Any:
        _refuse_in_workflow(function.__name__)
        return await function(*positional, **named)

    guard = functools.wraps(function)(call_async if inspect.iscoroutinefunction(function) else call)
    # Since Python 3.14, `wraps` ignores changes to annotations.
    with contextlib.suppress(Exception):
        guard.__annotations__ = function.__annotations__
    _GUARDS.add(guard)
    return cast(F, guard)


def unguarded(tool: Any) -> Any:
    """What a worker calls, so that tracebacks and errors about arguments begin at the tool itself."""
    function = tool.__func__ if type(tool) is MethodType else tool
    if not inspect.isfunction(function) or function not in _GUARDS:
        return tool
    inner = vars(function)["__wrapped__"]
    return inner if function is tool else MethodType(inner, tool.__self__)


def _refuse_in_workflow(name: str) -> None:
    if (body := workflow_body.get()) is not None and has_safe_defaults():
        body.refuse(
            f"the workflow calls the durable tool {name} as a function, so every replay would run it",
            f"use session.submit({name}, …) or step({name})(…)",
        )
