"""Sends the appends of workflows' journals on the worker's stream. All waiting appends share one message."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import threading
from collections import deque
from collections.abc import Callable
from contextvars import Context
from typing import TYPE_CHECKING, Final, Protocol

import grpc

from snakepit._proto.session_v1_pb2 import AppendJournalRequest
from snakepit._proto.worker_v1_pb2 import Appended, FromWorker
from snakepit._transport import _status, _trace_context
from snakepit._transport._attempts import ATTEMPT_TIMEOUT_S, Attempts
from snakepit._transport._channels import MESSAGE_BYTES_MAX
from snakepit._transport._http2.failure import Failure
from snakepit._transport._methods import Metadata
from snakepit.errors import SnakepitError, Unknown
from snakepit.worker._calls._callbacks import time_left_s
from snakepit.worker._calls._outcome import FRAME_BYTES
from snakepit.worker._wire._frames import CODES, FrameStream
from snakepit.worker._wire._outbox import Outbox

if TYPE_CHECKING:
    from snakepit.worker._calls._invocation import Invocation

# Twice this is below the lowest limit that a node can have for messages. A larger append is sent alone.
_BATCH_BYTES_MAX: Final = 30 << 10
_BROKEN: Final = "the stream to the node broke"


class Append:
    """A request to add entries to a journal, and its answer."""

    number = 0
    trace: Metadata = ()
    # The retry policy, once it has failed.
    attempts: Attempts | None = None
    is_answered = False
    response = b""
    error: SnakepitError | None = None
    # Called on another thread. Whoever sets it must check `is_answered` afterwards.
    on_answer: Callable[[], None] | None = None

    def __init__(self, invocation: Invocation, request: AppendJournalRequest, request_id: str) -> None:
        self.invocation = invocation
        self.request = request.SerializeToString()
        self.request_id = request_id
        if request_id and request.HasField("commit"):
            # The jobs that it submits belong to the current span.
            self.trace = _trace_context.of_current_span()
        self._answered = threading.Lock()
        self._answered.acquire()

    def answer(self, response: bytes = b"", error: SnakepitError | None = None) -> None:
        """Record the answer. Call it once."""
        self.response = response
        self.error = error
        self.is_answered = True
        self._answered.release()
        if self.on_answer is not None:
            self.on_answer()
        if error is not None and (wake := self.invocation.wake) is not None:
            wake()

    def wait(self) -> bytes:
        """Return the encoded response, or raise the error. Waiting ends soon after the attempt."""
        while not (self.is_answered or self._answered.acquire(timeout=ATTEMPT_TIMEOUT_S)):
            if time_left_s(self.invocation) <= 0:
                raise Unknown("the node has not confirmed the journal's entries", maybe_done=True)
        if self.error is not None:
            raise self.error
        return self.response


class AppendSink(Protocol):
    """Where a journal sends its appends."""

    def send(self, append: Append, /) -> None:
        """Send an append, and answer it eventually. Can be called from any thread."""
        ...


class Appends:
    """The `AppendSink` of a stream. Only `send` may be called off the connection's loop.

    `is_alone` tells whether the worker has a single call, so that no other append can join a message.
    """

    def __init__(self, outbox: Outbox, is_alone: Callable[[], bool]) -> None:
        self._loop = asyncio.get_running_loop()
        # A new context, because the context of the waking call would keep that call's arguments in memory.
        self._context = Context()
        self._outbox = outbox
        self._is_alone = is_alone
        self._numbers = itertools.count(1)
        self._unanswered: dict[int, Append] = {}
        self._unsent: deque[Append] = deque()
        self._is_woken = False
        self._is_attached = False
        self._is_closed = False
        self._bytes_max = MESSAGE_BYTES_MAX
        self._frames: FrameStream | None = None

    def send(self, append: Append) -> None:
        """Send an append with the others that arrive until the loop's thread gets its turn."""
        if (size := len(append.request) + FRAME_BYTES) > self._bytes_max:
            append.answer(error=_status.too_large(size, self._bytes_max, is_response=False))
            return
        append.number = next(self._numbers)
        self._unanswered[append.number] = append
        self._unsent.append(append)
        if self._is_closed:
            self.close()
        elif (frames := self._frames) is not None and self._is_alone():
            self._write_frames(frames)
        elif not self._is_woken:
            self._is_woken = True
            # If the loop has ended, `close` has been called.
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._on_wake, context=self._context)

    def attach(self, frames: FrameStream | None, bytes_max: int) -> None:
        """Begin to use a new stream, which is `frames` unless it uses gRPC. Resend what is unanswered."""
        self._bytes_max = bytes_max or MESSAGE_BYTES_MAX
        self._unsent.clear()
        for number in list(self._unanswered):
            self._retry(number, Failure(grpc.StatusCode.UNAVAILABLE, _BROKEN))
        self._frames = frames
        self._is_attached = True
        self._write_unsent()

    def detach(self) -> None:
        """Stop writing, because the stream has ended."""
        self._frames = None
        self._is_attached = False

    def receive(self, appended: Appended) -> None:
        """Pass on the node's answers. An append that was resent can get two."""
        for number in appended.committed:
            if (append := self._unanswered.pop(number, None)) is not None:
                append.answer()
        for outcome in appended.outcomes:
            if outcome.code:
                code = CODES.get(outcome.code, grpc.StatusCode.UNKNOWN)
                self._retry(outcome.number, Failure(code, outcome.message, tuple(outcome.metadata.items())))
            elif (append := self._unanswered.pop(outcome.number, None)) is not None:
                append.answer(outcome.response)

    def close(self) -> None:
        """Fail all appends from now on, because no stream will follow."""
        self._is_closed = True
        for number in list(self._unanswered):
            self._fail(number, Unknown(_BROKEN, maybe_done=True))

    def _retry(self, number: int, failure: Failure) -> None:
        """An append outlasts an outage. Once a copy may have taken effect, no error says that none has."""
        if (append := self._unanswered.get(number)) is None:
            return
        if append.attempts is None:
            more_time_s = functools.partial(time_left_s, append.invocation)
            append.attempts = Attempts(("node",), 0, 0.0, deduplicated=True, more_time_s=more_time_s)
        try:
            self._loop.call_later(append.attempts.delay_after(failure), self._resend, append)
        except SnakepitError as error:
            self._fail(number, error)

    def _resend(self, append: Append) -> None:
        if not append.is_answered:
            self._unsent.append(append)
            self._write_unsent()

    def _fail(self, number: int, error: SnakepitError) -> None:
        if (append := self._unanswered.pop(number, None)) is not None:
            append.answer(error=error)

    def _on_wake(self) -> None:
        self._is_woken = False
        self._write_unsent()

    def _write_unsent(self) -> None:
        if self._frames is not None:
            self._write_frames(self._frames)
        while self._is_attached and self._frames is None and (message := self._next_message()):
            self._outbox.send(message)

    def _write_frames(self, frames: FrameStream) -> None:
        """For any thread. `attach` repeats what a broken stream loses."""
        while self._unsent and (message := self._next_message()):
            with contextlib.suppress(OSError):
                frames.send(message)

    def _next_message(self) -> FromWorker | None:
        message = FromWorker()
        add = message.results.appends.add
        size = 0
        while self._unsent and size < _BATCH_BYTES_MAX:
            try:
                append = self._unsent.popleft()
            except IndexError:
                # Another thread was faster.
                break
            if size and len(append.request) > _BATCH_BYTES_MAX:
                self._unsent.appendleft(append)
                break
            size += len(append.request) + FRAME_BYTES
            sent = add(sequence=append.invocation.sequence, number=append.number, request=append.request)
            if append.request_id:
                sent.request_id = append.request_id
                for name, value in append.trace:
                    setattr(sent, name, value)
            if append.attempts is not None:
                sent.is_resend = append.attempts.maybe_done
        return message if size else None
