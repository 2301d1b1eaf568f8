"""Gives each call its own context variables."""

from __future__ import annotations

import decimal
from contextvars import Context, copy_context


class CallContexts:
    """Hands out copies of the context in which it was created, to any thread.

    So a call sees what the adapter has set while it was loaded, but nothing that other calls have set.
    """

    def __init__(self) -> None:
        self._first = copy_context()
        # A copied context has the same objects, and `decimal` changes its object in place.
        arithmetic = (value for value in self._first.values() if isinstance(value, decimal.Context))
        self._arithmetic = next((context.copy() for context in arithmetic), None)

    def new(self) -> Context:
        """Create the context for one call."""
        context = self._first.copy()
        if self._arithmetic is not None:
            context.run(decimal.setcontext, self._arithmetic.copy())
        return context
