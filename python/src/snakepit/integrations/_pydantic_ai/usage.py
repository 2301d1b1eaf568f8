"""Attributes the growth of a `RunUsage` to steps, although parallel sub-agents add to the same object."""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Iterator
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

    @staticmethod
    def of(total: ai.RunUsage) -> Meter:
        """The meter that all runs with this object share."""
        return _meters.get(id(total)) or _meters.setdefault(id(total), Meter(total))

    @contextlib.contextmanager
    def measuring(self) -> Iterator[ai.RunUsage]:
        """Run the code of a step. Its usage is complete when the block ends."""
        self.claim(self._total - self._claimed)
        own = ai.RunUsage()
        with setting(_steps, (*_steps.get(), (self, own))):
            try:
                yield own
            finally:
                self.claim(self._total - self._claimed)

    def claim(self, usage: ai.RunUsage) -> None:
        """Attribute usage to the calling steps. pydantic-ai has counted it, or is about to."""
        self._claimed.incr(usage)
        for meter, own in _steps.get():
            if meter is self:
                own.incr(usage)

    def add(self, usage: ai.RunUsage) -> None:
        """Count the usage of a replayed step."""
        self._total.incr(usage)
        self.claim(usage)


_meters: Final[WeakValueDictionary[int, Meter]] = WeakValueDictionary()
# The steps that the caller runs in, each with its usage so far.
_steps: Final[ContextVar[tuple[tuple[Meter, ai.RunUsage], ...]]] = ContextVar("snakepit_usage", default=())
