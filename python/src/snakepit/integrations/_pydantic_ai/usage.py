"""Attributes the growth of a `RunUsage` to steps, although parallel sub-agents add to the same object."""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Final
from weakref import WeakValueDictionary

import pydantic_ai as ai

from snakepit.integrations._agent_steps import setting


class Meter:
    """Whatever a step or one of its nested steps finds unclaimed, when it begins or ends, is its own."""

    def __init__(self, total: ai.RunUsage) -> None:
        self._total = total
        self._claimed = copy.copy(total)
        # Usage that is attributed already, each with a test for whether pydantic-ai has counted it.
        self._expected: list[tuple[ai.RunUsage, Callable[[], bool]]] = []

    @staticmethod
    def of(total: ai.RunUsage) -> Meter:
        """The meter that all runs with this object share."""
        return _meters.get(id(total)) or _meters.setdefault(id(total), Meter(total))

    @contextlib.contextmanager
    def measuring(self) -> Iterator[ai.RunUsage]:
        """Run the code of a step. Its usage is complete when the block ends."""
        self._claim_growth()
        own = ai.RunUsage()
        with setting(_steps, (*_steps.get(), (self, own))):
            try:
                yield own
            finally:
                self._claim_growth()

    def expect(self, usage: ai.RunUsage, is_counted: Callable[[], bool]) -> None:
        """Attribute usage that pydantic-ai is about to count to the calling steps."""
        self._attribute(usage)
        self._expected.append((usage, is_counted))

    def add(self, usage: ai.RunUsage) -> None:
        """Count the usage of a replayed step."""
        self._total.incr(usage)
        self._claimed.incr(usage)
        self._attribute(usage)

    def _claim_growth(self) -> None:
        expected, self._expected = self._expected, []
        for usage, is_counted in expected:
            if is_counted():
                self._claimed.incr(usage)
            else:
                self._expected.append((usage, is_counted))
        self._attribute(self._total - self._claimed)
        self._claimed = copy.copy(self._total)

    def _attribute(self, usage: ai.RunUsage) -> None:
        for meter, own in _steps.get():
            if meter is self:
                own.incr(usage)


_meters: Final[WeakValueDictionary[int, Meter]] = WeakValueDictionary()
# The steps that the caller runs in, each with its usage so far.
_steps: Final[ContextVar[tuple[tuple[Meter, ai.RunUsage], ...]]] = ContextVar("snakepit_usage", default=())
