"""Removes this package's frames from the tracebacks of its errors, so that they end in the caller's code."""

from __future__ import annotations

import functools
import inspect
import os
from collections.abc import Callable
from itertools import zip_longest
from types import FunctionType, TracebackType
from typing import Any, Final, TypeGuard, TypeVar, cast

import grpc

from snakepit import errors
from snakepit.errors import SnakepitError

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])

_PACKAGES: Final = (os.path.dirname(errors.__file__) + os.sep, os.path.dirname(grpc.__file__) + os.sep)
# Its tools are like those that users write, so their frames stay.
_DEMO: Final = os.path.join(_PACKAGES[0], "demo", "")


def short_traces(kind: type[T]) -> type[T]:
    """Change a class so that its methods raise errors of this package without its frames."""
    for name, method in list(vars(kind).items()):
        if isinstance(method, FunctionType) and (not name.startswith("_") or name.endswith("__")):
            setattr(kind, name, short_trace(method))
    return kind


def short_trace(function: F) -> F:
    """The same for one function. Generators are returned unchanged, because they raise during iteration."""
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        return function
    if inspect.iscoroutinefunction(function):

        @functools.wraps(function)
        async def wait(*arguments: Any, **named: Any) -> Any:
            try:
                return await function(*arguments, **named)
            except SnakepitError as error:
                shorten(error)
                raise

        return cast(F, wait)

    @functools.wraps(function)
    def call(*arguments: Any, **named: Any) -> Any:
        try:
            return function(*arguments, **named)
        except SnakepitError as error:
            shorten(error)
            raise

    return cast(F, call)


def shorten(error: BaseException) -> None:
    """Remove this package's frames from an exception, and the errors that it raised and handled internally.

    Exceptions that functions of the caller raised stay, with their frames.
    """
    # The chain of exceptions can contain a cycle.
    visited: list[BaseException] = []
    current: BaseException | None = error
    while current is not None and current not in visited:
        visited.append(current)
        # A cause can be a frozen dataclass, which rejects ordinary assignments.
        current.with_traceback(_without_ours(current.__traceback__))
        if _is_internal(current.__cause__):
            BaseException.__setattr__(current, "__cause__", None)
            BaseException.__setattr__(current, "__suppress_context__", False)
        context = current.__context__
        while _is_internal(context):
            next_context = None if context in visited else context.__context__
            visited.append(context)
            context = next_context
        BaseException.__setattr__(current, "__context__", context)
        current = current.__cause__


def _is_internal(error: BaseException | None) -> TypeGuard[BaseException]:
    """Whether the error was raised and caught within this package."""
    return isinstance(error, (SnakepitError, grpc.RpcError)) and _without_ours(error.__traceback__) is None


def _without_ours(trace: TracebackType | None) -> TracebackType | None:
    frames: list[TracebackType] = []
    while trace is not None:
        if not is_ours(trace.tb_frame.f_code.co_filename):
            frames.append(trace)
        trace = trace.tb_next
    for frame, next_frame in zip_longest(frames, frames[1:]):
        frame.tb_next = next_frame
    return frames[0] if frames else None


def is_ours(filename: str) -> bool:
    """Whether a source file belongs to this package or to gRPC."""
    return filename.startswith(_PACKAGES) and not filename.startswith(_DEMO)
