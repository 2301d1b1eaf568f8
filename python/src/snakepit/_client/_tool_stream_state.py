"""The position in a tool's stream, and whether it can continue on another node. No IO."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from snakepit._client._ops import tools
from snakepit._client._ops.tools import ToolChunk
from snakepit._client._scope import Call
from snakepit._transport import _attempts, _status
from snakepit._transport._attempts import BusyBackoff
from snakepit.errors import Invalid, SessionNotFoundError, SnakepitError

# How long to look for a node that continues a broken stream. Waiting for a worker does not count.
RESUME_TIMEOUT_S: Final = 10.0


class ToolStreamState:
    """The state of one stream over all its requests. `call` is the next request, within `remaining_s`."""

    __slots__ = (
        "_attempt",
        "_busy_backoff",
        "_clock",
        "_deadline",
        "_first_error",
        "_resume_deadline",
        "call",
        "call_id",
        "nodes",
        "number",
    )

    def __init__(
        self,
        call: Call[ToolChunk | None],
        budget_s: float,
        *,
        nodes: int,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.call = call
        self.call_id = ""
        # The number of the last chunk.
        self.number = -1
        self._clock = clock
        self._deadline = clock() + budget_s
        self.nodes = nodes
        self._busy_backoff = BusyBackoff(budget_s, clock)
        self._first_error: SnakepitError | None = None
        self._resume_deadline = 0.0
        self._attempt = 0

    def remaining_s(self) -> float:
        """The time left for the whole stream; infinite if only the node limits it."""
        return max(0.001, self._deadline - self._clock())

    def record(self, chunk: ToolChunk) -> None:
        """Record a chunk that was received."""
        self.call_id, self.number = chunk.call_id, chunk.number
        self._first_error = None

    def delay_after(self, error: SnakepitError) -> float:
        """Update `call` to continue the stream, and return the delay in seconds before it.

        Raises the error for the reader if the stream cannot continue.
        """
        now = self._clock()
        if self._first_error is None:
            if isinstance(error, SessionNotFoundError):
                raise tools.explain_missing_session(error, "stream_with") from error.__cause__
            if not self.call_id and (pause_s := self._pause_for_worker(error)) is not None:
                return pause_s
            if not self.call_id and (pause_s := self._pause_for_node(error, now)) is not None:
                return pause_s
            if not self.call_id and not error.maybe_done:
                self._busy_backoff.check_timeout(error.__cause__)
            if not self.call_id or not _status.is_resumable(error):
                raise error
            self._first_error = error
            self._resume_deadline = min(self._deadline, now + RESUME_TIMEOUT_S)
            self._attempt = 0
            self._busy_backoff = BusyBackoff(self._deadline - now, self._clock)
            self.call = tools.resume(self.call, self.call_id, self.number + 1)
            return 0.0
        if isinstance(error, Invalid):
            # The log does not contain the stream, because the journal of its pool is not `full`.
            raise self._first_error
        if (pause_s := self._pause_for_worker(error)) is not None:
            self._resume_deadline = min(self._deadline, now + pause_s + RESUME_TIMEOUT_S)
            return pause_s
        self._attempt += 1
        delay_s = _attempts.backoff_s(self._attempt, self.nodes)
        if not _status.is_resumable(error) or _status.is_definitive(error):
            # Even if this request did nothing, the tool has yielded values.
            error.maybe_done = True
            raise error
        if now + delay_s >= self._resume_deadline:
            raise self._first_error
        return delay_s

    def _pause_for_node(self, error: SnakepitError, now: float) -> float | None:
        """The delay before retrying a call that wasn't accepted. Unready nodes get time to recover."""
        if not _status.was_not_accepted(error):
            return None
        if error.reason == _status.NOT_READY and not self._resume_deadline:
            self._resume_deadline = min(self._deadline, now + _attempts.TIMEOUT_S)
        self._attempt += 1
        if self._attempt >= self.nodes and now >= self._resume_deadline:
            return None
        return _attempts.backoff_s(self._attempt, self.nodes)

    def _pause_for_worker(self, error: SnakepitError) -> float | None:
        """The delay before the next attempt, if no worker was free and the stream may wait for one."""
        is_retried = self.call.method.waits and _status.is_busy(error)
        return self._busy_backoff.pause_s(error) if is_retried else None
