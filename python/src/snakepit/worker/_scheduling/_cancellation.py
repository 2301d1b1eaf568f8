"""Stops calls when the node cancels them, or when their deadline passes."""

from __future__ import annotations

import asyncio
import time
from typing import Final

from snakepit._proto.worker_v1_pb2 import Cancel, Chunk, FromWorker, Results
from snakepit.worker._calls import _failure_log
from snakepit.worker._calls._invocation import (
    Invocation,
)
from snakepit.worker._calls._outcome import CANCELLED, DEADLINE
from snakepit.worker._runtime._tool_loop import ToolLoop
from snakepit.worker._scheduling._table import CallTable
from snakepit.worker._wire._outbox import Outbox

# A caller's deadline passes earlier than the worker's, by the time that the call took to arrive.
_TRANSIT_S: Final = 0.1


class Cancellation:
    """Stops each kind of call in the way that it supports. Runs on the connection's loop."""

    def __init__(self, table: CallTable, outbox: Outbox, tools: ToolLoop) -> None:
        self._table = table
        self._outbox = outbox
        self._tools = tools

    def cancel(self, cancel: Cancel) -> None:
        """Cancel calls that have not started, async calls and generators. Other sync tools continue to run.

        `unless_begun` cancels only calls that have not started. `is_stop` asks the others to return.
        """
        reason = cancel.reason or "cancelled"
        for sequence in cancel.sequences:
            if cancel.unless_begun:
                self._table.stop_unstarted(sequence, CANCELLED, reason)
            else:
                self.stop(sequence, CANCELLED, reason, cancel.is_timeout)
        for sequence in cancel.sequences if cancel.is_stop else cancel.stopped_workflows:
            invocation = self._table.unanswered.get(sequence)
            if invocation is not None and invocation.stop_request is not None:
                invocation.stop_request.set()
        for sequence in (*cancel.suspend_at_wait, *cancel.stopped_workflows):
            self._table.suspend_at_wait(sequence)

    def enforce_deadline(self, invocation: Invocation) -> None:
        """Stop an async call at its deadline, if it has one."""
        if invocation.deadline is not None:
            remaining_s = invocation.deadline - time.monotonic()
            invocation.timer = asyncio.get_running_loop().call_later(
                max(0.0, remaining_s),
                self.stop,
                invocation.sequence,
                DEADLINE,
                deadline_message(invocation),
            )

    def stop(self, sequence: int, kind: str, reason: str, is_timeout: bool = False) -> None:
        """Stop one call. `kind` and `reason` become its error."""
        invocation = self._table.unanswered.get(sequence)
        if invocation is None or self._table.stop_unstarted(sequence, kind, reason):
            return
        if invocation.stop_reason is not None:
            # Another cancellation would interrupt the cleanup of an async tool.
            return
        if kind == DEADLINE or is_timeout or _is_due(invocation):
            # Before the tool is stopped, because that unwinds its stack.
            _failure_log.timed_out(invocation, self._send_report)
        if invocation.entry.is_async:
            invocation.stop_reason = (kind, reason)
            self._tools.post(_cancel_task, invocation)
        elif invocation.credits is not None:
            invocation.stop_reason = (kind, reason)
            invocation.credits.stop()
        else:
            invocation.requested_stop = (kind, reason)
        if (wake := invocation.wake) is not None:
            wake()
        self._table.suspend_at_wait(sequence)

    def _send_report(self, report: Chunk) -> None:
        self._outbox.send(FromWorker(results=Results(chunks=[report])))


def _cancel_task(invocation: Invocation) -> None:
    if invocation.task is not None:
        invocation.task.cancel()


def _is_due(invocation: Invocation) -> bool:
    """Whether the deadline is so close that a caller who leaves now has timed out."""
    margin_s = min(_TRANSIT_S, invocation.timeout_ms / 1000 / 4)
    return invocation.deadline is not None and time.monotonic() >= invocation.deadline - margin_s


def deadline_message(invocation: Invocation) -> str:
    """The error message for a call that has run out of time."""
    return f"the call's deadline of {invocation.timeout_ms} ms has passed"
