"""Context managers for the runtime to put around user code.

Those of `contextlib` assign to the `__traceback__` of any exception that passes through them. If that is a
frozen dataclass, a `FrozenInstanceError` replaces it, and the user's handler never runs.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from types import TracebackType
from typing import Any, ParamSpec

P = ParamSpec("P")


def scope(function: Callable[P, Iterator[None]]) -> Callable[P, AbstractContextManager[None]]:
    """Like `contextmanager`, for a generator that yields no value and suppresses no exception."""
    return lambda *arguments, **named: _Scope(function(*arguments, **named))


def async_scope(function: Callable[P, AsyncIterator[None]]) -> Callable[P, AbstractAsyncContextManager[None]]:
    """The async version of `scope`."""
    return lambda *arguments, **named: _Scope(function(*arguments, **named))


class _Scope:
    def __init__(self, generator: Any) -> None:
        self._generator = generator

    def __enter__(self) -> None:
        next(self._generator)

    def __exit__(self, kind: object, error: BaseException | None, trace: TracebackType | None) -> None:
        if error is None:
            next(self._generator, None)
            return
        try:
            self._generator.throw(error)
        except BaseException as raised:
            if not _is_same(raised, error):
                raise
        error.with_traceback(trace)

    async def __aenter__(self) -> None:
        await anext(self._generator)

    async def __aexit__(self, kind: object, error: BaseException | None, trace: TracebackType | None) -> None:
        if error is None:
            await anext(self._generator, None)
            return
        try:
            await self._generator.athrow(error)
        except BaseException as raised:
            if not _is_same(raised, error):
                raise
        error.with_traceback(trace)


def _is_same(raised: BaseException, thrown: BaseException) -> bool:
    # Python wraps these in a RuntimeError when they leave a generator.
    is_wrapped = isinstance(thrown, StopIteration | StopAsyncIteration) and raised.__cause__ is thrown
    return raised is thrown or is_wrapped
