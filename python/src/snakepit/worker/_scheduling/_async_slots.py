"""Runs async tools on their event loop: one task per call, with a limited number of slots."""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, Final, Literal

from snakepit._proto.worker_v1_pb2 import Result
from snakepit.worker._calls import _outcome
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._runtime._tool_loop import ToolLoop
from snakepit.worker._scheduling._shared_slots import SharedSlots
from snakepit.worker._wire._outbox import BATCH_MAX, Outbox

# Waking the connection's loop costs more than a quick call, so results wait this long for more results.
_RESULT_DELAY_S: Final = 0.001


class AsyncSlots:
    """Runs calls in order. Calls can be added from any thread; all other methods belong to the tools' loop.

    `claim` returns whether a call must still run.
    """

    def __init__(
        self,
        tools: ToolLoop,
        outbox: Outbox,
        *,
        slots: int,
        claim: Callable[[Invocation], bool],
        run: Callable[[Invocation], Coroutine[Any, Any, Result]],
        shared_slots: SharedSlots | None = None,
    ) -> None:
        self._shared_slots = shared_slots
        self._tools = tools
        self._outbox = outbox
        self._slots = slots
        self._claim = claim
        self._run = run
        self._waiting: deque[Invocation] = deque()
        self._running = 0
        self._unsent = 0
        self._probe: threading.Event | None = None
        self._wake_timer: asyncio.TimerHandle | None = None

    def put(self, invocation: Invocation) -> None:
        """Run a call when a slot is free. Can be called from any thread."""
        self._tools.post(self._add, invocation)

    def cancel(self, invocation: Invocation) -> None:
        """Cancel a running call. Its `stop_reason` must be set before. Can be called from any thread."""
        self._tools.post(_cancel, invocation)

    def blocker(self, invocations: list[Invocation]) -> Literal["cancelled", "unknown"] | None:
        """What has blocked the loop since the last check, while a cancellation is pending.

        None if the loop runs, or a healthy call blocks it. For the connection's loop.
        """
        if all(invocation.stop_reason is None for invocation in invocations):
            self._probe = None
            return None
        if self._probe is None or self._probe.is_set():
            self._probe = threading.Event()
            self._tools.post(self._probe.set)
            return None
        if (task := asyncio.current_task(self._tools.loop)) is None:
            return None
        owner = next((it for it in invocations if it.task is task), None)
        if owner is None:
            # Any of the calls may have started this task.
            return "unknown"
        return None if owner.stop_reason is None else "cancelled"

    def _add(self, invocation: Invocation) -> None:
        self._waiting.append(invocation)
        self._start_waiting()

    def _start_waiting(self) -> None:
        while self._waiting and self._running < self._slots:
            invocation = self._waiting.popleft()
            if self._shared_slots is not None and not self._shared_slots.try_acquire():
                self._running += 1
                asyncio.get_running_loop().create_task(
                    self._wait(invocation, self._shared_slots), name=invocation.call.tool
                )
            elif self._claim(invocation):
                self._running += 1
                asyncio.get_running_loop().create_task(self._serve(invocation), name=invocation.call.tool)
            elif self._shared_slots is not None:
                self._shared_slots.release()

    async def _wait(self, invocation: Invocation, shared_slots: SharedSlots) -> None:
        """Wait for a shared slot. A waiting call can be cancelled, because it is claimed only afterwards."""
        await shared_slots.acquire_async()
        if self._claim(invocation):
            await self._serve(invocation)
            return
        shared_slots.release()
        self._running -= 1
        self._start_waiting()

    async def _serve(self, invocation: Invocation) -> None:
        if invocation.stop_reason is not None:
            result = _outcome.stopped_result(invocation.sequence, *invocation.stop_reason)
        else:
            # From now on, a cancelled call still returns a result.
            invocation.task = asyncio.current_task()
            result = await self._run(invocation)
        if self._shared_slots is not None:
            self._shared_slots.release()
        self._running -= 1
        self._send(result)
        self._start_waiting()

    def _send(self, result: Result) -> None:
        self._outbox.enqueue(result)
        self._unsent += 1
        if not self._waiting or self._unsent >= BATCH_MAX:
            self._wake()
        elif self._wake_timer is None:
            self._wake_timer = asyncio.get_running_loop().call_later(_RESULT_DELAY_S, self._wake)

    def _wake(self) -> None:
        if self._wake_timer is not None:
            self._wake_timer.cancel()
            self._wake_timer = None
        self._unsent = 0
        self._outbox.wake()


def _cancel(invocation: Invocation) -> None:
    # A call without a task has not started, and will check `stop_reason` when it does.
    if invocation.task is not None:
        invocation.task.cancel()
