"""Notices that a tool blocks the event loop, so that the node can send the loop's calls elsewhere."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from contextvars import Context
from typing import Any, Final

from snakepit._running import warn_once
from snakepit.worker._calls import _stacks
from snakepit.worker._runtime._tool_loop import ToolLoop
from snakepit.worker._scheduling._placement import Placement

# The loop counts as blocked if a probe takes this long, so the node knows within twice this time.
_INTERVAL_S: Final = 0.25
# A task that blocks it for this much longer is named in the log.
_WARNING_S: Final = 1.0


class LoopWatch:
    """A timer on the connection's loop that probes the tools' loop. It stops when no call needs that loop."""

    def __init__(self, tools: ToolLoop, placement: Placement, on_change: Callable[[], None]) -> None:
        self.is_blocked = False
        self._loop = asyncio.get_running_loop()
        self._tools = tools
        self._placement = placement
        self._on_change = on_change
        self._is_probing = False
        self._timer: asyncio.TimerHandle | None = None

    def schedule(self) -> None:
        """Start the timer, if it is needed."""
        if self._timer is None and self._placement.loop_users:
            self._timer = self._loop.call_later(_INTERVAL_S, self._tick)

    def _tick(self) -> None:
        self._timer = None
        if self._placement.may_block_loop:
            self.schedule()
        elif not self._is_probing:
            if self._placement.loop_users:
                self._is_probing = True
                self._tools.post(self._answer)
                self.schedule()
        elif not self.is_blocked:
            self.is_blocked = True
            self._on_change()
            self._loop.call_later(_WARNING_S, self._warn, asyncio.current_task(self._tools.loop))

    def _warn(self, task: asyncio.Task[Any] | None) -> None:
        """An overloaded loop is slow too, but it goes from task to task."""
        if self.is_blocked and task is not None and task is asyncio.current_task(self._tools.loop):
            line = _stacks.line_of(self._tools.thread)
            warn_once(
                f"async code blocks the event loop at {line}, so all other async tools and steps wait, "
                "and may time out; hint: use a sync function, or asyncio.to_thread"
            )

    def _answer(self) -> None:
        """Runs on the tools' loop."""
        # The connection's loop may have ended.
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._on_answer, context=Context())

    def _on_answer(self) -> None:
        self._is_probing = False
        if self.is_blocked:
            self.is_blocked = False
            self._on_change()
        self.schedule()
