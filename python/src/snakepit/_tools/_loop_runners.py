"""Finds out whether a decorator runs coroutines to their end, or only passes them on.

Calling the decorated function is the only sure way, but a tool must not run for this. So this module looks
at the names that the decorator's code uses.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from types import CodeType, FunctionType
from typing import Any, Final

_RUNNERS: Final = frozenset({"async_to_sync", "run_coroutine_threadsafe", "run_until_complete"})
# Libraries with general names for this.
_LIBRARIES: Final = frozenset({"anyio", "asyncio", "trio", "uvloop"})
_LIBRARY_RUNNERS: Final = frozenset({"Runner", "run"})
# Decorators that ask for the running loop work on the loop, and some pass coroutines on only there.
_QUESTIONS: Final = frozenset({"_get_running_loop", "current_task", "get_running_loop", "is_running"})


def is_runner(function: object) -> bool:
    """Whether this is an object that runs a coroutine for each call, such as asgiref's `AsyncToSync`."""
    return type(function).__name__ == "AsyncToSync"


def runs_coroutines(function: FunctionType, *, look_into_helpers: bool = True) -> bool:
    """Whether a sync function, or a function that it uses, runs coroutines to their end."""
    names = frozenset(_names(function.__code__))
    if names & _QUESTIONS:
        return False
    if names & _RUNNERS or (names & _LIBRARY_RUNNERS and names & _LIBRARIES):
        return True
    helpers = [*_closure(function), *(function.__globals__.get(name) for name in names)]
    return look_into_helpers and any(map(_is_running_helper, helpers))


def _is_running_helper(helper: Any) -> bool:
    if type(helper) is not FunctionType:
        return is_runner(helper)
    if str(helper.__module__).partition(".")[0] in _LIBRARIES:
        return helper.__name__ in _LIBRARY_RUNNERS
    return not inspect.iscoroutinefunction(helper) and runs_coroutines(helper, look_into_helpers=False)


def _names(code: CodeType) -> Iterator[str]:
    """The names that a function uses, also in its inner functions, except async ones."""
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType) and not constant.co_flags & inspect.CO_COROUTINE:
            yield from _names(constant)


def _closure(function: FunctionType) -> Iterator[Any]:
    for cell in function.__closure__ or ():
        try:
            yield cell.cell_contents
        except ValueError:
            continue  # The variable has no value yet.
