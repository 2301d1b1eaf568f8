"""Helpers for the integrations that run an agent's requests and tools as steps."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any, TypeVar

from snakepit.worker._jobs._steps import Step

T = TypeVar("T")


def as_step(function: Callable[..., Any], name: str) -> Step:
    """The definition of one of an integration's steps."""
    return Step(function, name, each_call=True, retries=None, retry_delay_s=None, timeout_s=None, ignore=())


@contextlib.contextmanager
def setting(variable: ContextVar[T], value: T) -> Iterator[None]:
    """Set a variable for the block, and for the tasks that it starts."""
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)
