"""Connections that outlive the step that opens them, but not its attempt."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from snakepit._running import warn_once
from snakepit.worker._runtime._tool_loop import ToolLoop

Release = Callable[[], Awaitable[None]]


class Resources:
    """Releases them on the event loop of the steps. The workflow's own loop can't, because it has no I/O."""

    def __init__(self, tools: ToolLoop) -> None:
        self._tools = tools
        self._held: dict[Release, None] = {}
        self._is_used = False
        # Only the event loop uses this.
        self._tasks: set[asyncio.Task[None]] = set()

    def hold(self, release: Release) -> None:
        """In a step: call this function at the end of the attempt, at the latest."""
        self._is_used = True
        self._held[release] = None

    def release(self, release: Release) -> None:
        """In the workflow's function: begin to release it now, if it is held."""
        if release in self._held:
            self._tools.post(self._start, release)

    def close(self) -> None:
        """Release the rest once all steps have ended, and wait for that."""
        if self._is_used:
            self._tools.run(self._close())

    def _start(self, release: Release) -> None:
        if release in self._held:
            del self._held[release]
            task = asyncio.get_running_loop().create_task(_release(release))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _close(self) -> None:
        for release in list(self._held):
            self._start(release)
        if self._tasks:
            await asyncio.wait(self._tasks)


async def _release(release: Release) -> None:
    try:
        await release()
    except Exception as error:
        warn_once(f"a workflow's connection raised {type(error).__name__} while it was being closed")
