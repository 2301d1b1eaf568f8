"""The position in the stream of a job, and how it continues on another node. No IO."""

from __future__ import annotations

import time
from collections import deque
from dataclasses import dataclass, replace
from typing import Any, Final, Literal

from snakepit._client._ops import jobs
from snakepit._client._scope import Call, Scope
from snakepit._proto import session_v1_pb2 as pb
from snakepit._transport import _attempts, _methods, _status
from snakepit._transport._methods import Metadata
from snakepit.errors import SnakepitError, StreamInterrupted

# In the metadata of a call's first chunk, if the client should cancel the job when its reader leaves.
ENDS_WITH_READER: Final = "ends_with_reader"
_INTERRUPTIONS: Final = {
    "restart": "is running its function again, so its earlier items are void",
    "gap": "has items that are too large or no longer buffered (see the setting jobs.stream_bytes_max)",
}


@dataclass(frozen=True, slots=True)
class StreamEvent:
    """One step of a stream, told apart by its `kind`.

    - `job`: the first event if the stream is a job. `value` is the job's id.
    - `item`: the tool has yielded `value`.
    - `restart`: the job's function is running again. Discard all earlier items.
    - `gap`: items are missing here, because they are no longer buffered.

    Pass `offset` to `Job.stream` to resume after this event. It is empty if the stream is not a job.
    """

    kind: Literal["job", "item", "restart", "gap"]
    value: Any
    offset: str


class JobReader:
    """Turns the updates of a job into events. `end` is the job, once its last update has arrived."""

    def __init__(self, metadata: Metadata, nodes: int, job_id: str = "", offset: str = "") -> None:
        self.job_id = job_id
        # After the last event that was taken.
        self.offset = offset
        self.end: pb.Job | None = None
        self.pending: deque[pb.JobItem | StreamEvent] = deque()
        self._metadata = metadata
        self._nodes = nodes
        self._has_begun = False
        # Whether a failed request may have submitted the job.
        self._maybe_done = False
        self._failures = 0
        self._error: SnakepitError | None = None
        self._give_up_at = 0.0

    def call(self) -> Call[Any]:
        """The request that continues the stream. No event may be pending."""
        name, _, session_id = self.job_id.partition("@")
        request = pb.StreamJobRequest(session_id=session_id, name=name, offset=self.offset)
        return Scope().call(replace(_methods.STREAM_JOB, metadata=self._metadata), request, lambda it: it)

    def cancellation(self) -> Call[bool]:
        """The request that cancels the job."""
        name, _, session_id = self.job_id.partition("@")
        return jobs.cancel(jobs.Address(Scope(session_id, metadata=self._metadata), name))

    def receive(self, update: pb.JobUpdate) -> None:
        """Add the events of an update."""
        self._failures = 0
        if update.items:
            self.pending.extend(update.items)
        elif update.HasField("end"):
            self.end = update.end
        elif update.restart or update.gap:
            self.pending.append(StreamEvent("restart" if update.restart else "gap", None, update.offset))
        elif update.job_id and not self._has_begun:
            self._has_begun, self.job_id = True, update.job_id
            self.pending.append(StreamEvent("job", self.job_id, update.offset))

    def take(self) -> pb.JobItem | StreamEvent:
        """The next pending event."""
        event = self.pending.popleft()
        self.offset = event.offset
        return event

    def raise_outcome(self) -> None:
        """Raise the error of a job that has ended without a result."""
        if self.end is not None and (error := jobs.error_of(self.end)) is not None:
            raise error

    def interruption(self, kind: str) -> StreamInterrupted:
        """The error for a restart or a gap."""
        error = StreamInterrupted(f"the job {self.job_id} {_INTERRUPTIONS[kind]}")
        error.job_id, error.reason = self.job_id, kind
        return error

    def delay_after(self, error: SnakepitError) -> float:
        """The delay in seconds before the next request. Raises the error if the stream cannot continue."""
        if not self._failures:
            self._give_up_at, self._error = time.monotonic() + _attempts.TIMEOUT_S, None
        self._error = _status.error_to_report(self._error, error)
        self._failures += 1
        self._maybe_done |= error.maybe_done
        may_pass = _status.is_resumable(error) and not _status.is_definitive(error)
        if not may_pass or time.monotonic() >= self._give_up_at:
            error = self._error or error
            error.job_id = error.job_id or self.job_id
            error.maybe_done = self._maybe_done or self._has_begun
            raise error
        return _attempts.backoff_s(self._failures, self._nodes)
