"""Separates the context variables of sync calls, which run one after the other on the same thread."""

from __future__ import annotations

import decimal
from collections.abc import Callable
from contextvars import copy_context
from typing import Any, TypeVar

T = TypeVar("T")


class CallContexts:
    """Runs each call in a copy of the context that this thread has now.

    So a call sees what the adapter has set while it was loaded, but nothing that other calls have set.
    """

    def __init__(self) -> None:
        self._first = copy_context()
        # A copied context has the same objects, and `decimal` changes its object in place.
        arithmetic = (value for value in self._first.values() if isinstance(value, decimal.Context))
        self._arithmetic = next((context.copy() for context in arithmetic), None)

    def run(self, function: Callable[..., T], /, *arguments: Any) -> T:
        """Call a function in a new copy of the context."""
        context = self._first.copy()
        if self._arithmetic is not None:
            context.run(decimal.setcontext, self._arithmetic.copy())
        return context.run(function, *arguments)
