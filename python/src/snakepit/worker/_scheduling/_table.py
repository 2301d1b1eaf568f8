"""The calls that a worker has accepted and not yet answered."""

from __future__ import annotations

import threading

from snakepit._proto.worker_v1_pb2 import Call
from snakepit.errors import NotFound
from snakepit.worker._calls import _outcome
from snakepit.worker._calls._invocation import (
    CHUNK_CREDITS_DEFAULT,
    AsyncCredits,
    Invocation,
    SyncCredits,
)
from snakepit.worker._host import Host
from snakepit.worker._runtime._output import logger
from snakepit.worker._runtime._tool_loop import ToolLoop
from snakepit.worker._wire._outbox import Outbox


class CallTable:
    """Admits calls, and decides the race between starting a call and cancelling it."""

    def __init__(self, host: Host, tools: ToolLoop, outbox: Outbox, *, credits: int) -> None:
        self._host = host
        self._tools = tools
        self._outbox = outbox
        self._credits = credits
        # The maximum number of unacknowledged chunks per stream.
        self.chunk_credits = CHUNK_CREDITS_DEFAULT
        # Guards this table and `Placement`. Slot threads take it for chains and inline calls.
        self.lock = threading.RLock()
        self.unanswered: dict[int, Invocation] = {}
        # Whoever removes a call from here owns it: the thread that starts it, or a cancellation.
        self.unstarted: dict[int, Invocation] = {}
        # The `suspend_request` of each call, until it is set.
        self._suspend_requests: dict[int, threading.Event] = {}
        self.is_draining = False
        self._is_leaving = False

    @property
    def running(self) -> int:
        """The number of calls that are running."""
        return len(self.unanswered) - len(self.unstarted)

    def admit(self, call: Call, now: float) -> Invocation | None:
        """Create the state of a call; None if the call was answered with an error or must not be answered."""
        if self.is_draining:
            # Calls without an answer at the goodbye have never started.
            return None
        if len(self.unanswered) >= self._credits:
            message = f"the node sent more than the {self._credits} calls it has credits for"
            self._outbox.post(_outcome.error_result(call.sequence, "Exhausted", message))
            return None
        if call.sequence in self.unanswered:
            logger.error("the node reused sequence %d of a running call; dropped the new call", call.sequence)
            return None
        try:
            entry = self._host.find(call.tool)
        except NotFound as error:
            self._outbox.post(_outcome.error_result(call.sequence, "ToolNotFound", f"{error}; {error.hint}"))
            return None
        invocation = Invocation(call, entry, now)
        self.unanswered[invocation.sequence] = invocation
        if self._is_leaving:
            invocation.is_leaving = True
        if call.stream:
            invocation.credits = (
                AsyncCredits(self.chunk_credits, self._tools)
                if entry.is_async
                else SyncCredits(self.chunk_credits)
            )
        return invocation

    def allow_waits(self, invocation: Invocation) -> None:
        """Let a workflow keep its slot through short waits."""
        # Otherwise, each round of a paced loop would cost a new attempt and a replay.
        invocation.suspend_request = self._suspend_requests[invocation.sequence] = threading.Event()

    def suspend_at_wait(self, sequence: int) -> None:
        """Undo `allow_waits`, and interrupt the current wait."""
        if (request := self._suspend_requests.pop(sequence, None)) is not None:
            request.set()

    def suspend_all_at_wait(self) -> None:
        """The same for all calls."""
        for sequence in list(self._suspend_requests):
            self.suspend_at_wait(sequence)

    def leave(self, deadline: float = 0.0) -> None:
        """Suspend workflows before their next step, except those whose attempts time out by `deadline`."""
        self._is_leaving = True
        for invocation in self.unanswered.values():
            if invocation.deadline is None or invocation.deadline > deadline:
                invocation.is_leaving = True

    def claim(self, invocation: Invocation) -> bool:
        """Take a call that is about to start. Returns False if it was cancelled. For any thread."""
        is_current = self.unstarted.get(invocation.sequence) is invocation
        return is_current and self.unstarted.pop(invocation.sequence, None) is not None

    def stop_unstarted(self, sequence: int, kind: str, reason: str) -> bool:
        """Answer a call that has not started, which then never runs. Returns False if it has started."""
        if self.unstarted.pop(sequence, None) is None:
            return False
        self._outbox.post(_outcome.stopped_result(sequence, kind, reason))
        return True
