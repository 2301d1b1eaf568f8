"""Helpers for the integrations that run an agent's requests and tools as steps."""

from __future__ import annotations

import contextlib
import copy
import functools
import inspect
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from typing import Any, TypeVar

from snakepit.worker._jobs._steps import Step, wrap_step

T = TypeVar("T")


def as_step(function: Callable[..., Awaitable[Any]], name: str) -> Step:
    """The definition of one of an integration's steps, whose function has only positional parameters."""
    code = inspect.unwrap(function).__code__
    definition = copy.copy(_template(name, code.co_varnames[: code.co_argcount]))
    definition.function = function
    return definition


async def run_step(function: Callable[..., Awaitable[Any]], name: str, *arguments: object) -> Any:
    """Run or replay one of an integration's steps."""
    return await wrap_step(as_step(function, name))(*arguments)


@functools.lru_cache(maxsize=1024)
def _template(name: str, parameters: tuple[str, ...]) -> Step:
    """Each call has a new closure, and analyzing a function takes longer than running a step."""

    async def function(*_: object) -> Any: ...

    kind = inspect.Parameter.POSITIONAL_OR_KEYWORD
    vars(function)["__signature__"] = inspect.Signature([inspect.Parameter(it, kind) for it in parameters])
    return Step(function, name, each_call=True, retries=None, retry_delay_s=None, timeout_s=None, ignore=())


@contextlib.contextmanager
def setting(variable: ContextVar[T], value: T) -> Iterator[None]:
    """Set a variable for the block, and for the tasks that it starts."""
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)
