"""The state of one HTTP/2 connection: its streams, windows and time limits. No IO.

A call fails with `NotBegun` only if `output` has returned nothing of it, or if the peer has excluded it with
GOAWAY, or has refused it before its end was sent. After any other failure, the node may have carried it out.
"""

from __future__ import annotations

import math
import struct
from collections import deque
from collections.abc import Callable
from typing import Final

from grpc import StatusCode

from snakepit._transport import _channels
from snakepit._transport._http2 import frames, headers
from snakepit._transport._http2.call import Call
from snakepit._transport._http2.failure import Failure, NotBegun, too_late
from snakepit._transport._http2.frames import NUMBER_MAX, PAYLOAD_BYTES_MAX, ProtocolError

_SETTING: Final = struct.Struct(">HI")
_HEADER_TABLE_SIZE: Final = 1
_ENABLE_PUSH: Final = 2
_MAX_CONCURRENT_STREAMS: Final = 3
_INITIAL_WINDOW_SIZE: Final = 4
# Error codes.
_REFUSED_STREAM: Final = 7
_CANCEL: Final = 8
_RESETS: Final = {_REFUSED_STREAM: StatusCode.UNAVAILABLE, _CANCEL: StatusCode.CANCELLED}
_REASON_BYTES_MAX: Final = 200

_DEFAULT_WINDOW: Final = 65_535
# Large requests leave in portions, so that pings and other requests can pass them.
_PORTION_BYTES: Final = 256 * 1024
# Received bytes after which the connection's window is opened again.
_REFILL_BYTES: Final = 16 * 1024 * 1024


def _greeting(window_bytes: int) -> bytes:
    settings = (_HEADER_TABLE_SIZE, 0), (_ENABLE_PUSH, 0), (_INITIAL_WINDOW_SIZE, window_bytes)
    return (
        frames.PREFACE
        + frames.encode(frames.SETTINGS, 0, 0, b"".join(_SETTING.pack(*setting) for setting in settings))
        + frames.encode(frames.WINDOW_UPDATE, 0, 0, (NUMBER_MAX - _DEFAULT_WINDOW).to_bytes(4))
    )


class Connection:
    """Turns calls into bytes, and bytes into the ends of calls. All times are of the monotonic clock.

    A single response is read at once and has a size limit, so it needs no flow control. With `window_bytes`,
    all calls are streams: `on_done` also reports their data, and their readers must `grant` room for more.
    """

    def __init__(self, target: str, message_bytes_max: int, now: float, window_bytes: int = 0) -> None:
        self._target = target
        self._message_bytes_max = message_bytes_max
        self._parser = frames.Parser()
        self._has_streams = bool(window_bytes)
        self._control = [_greeting(window_bytes or NUMBER_MAX)]
        self._waiting: deque[Call] = deque()
        self._streams: dict[int, Call] = {}
        # Calls of which a part of the request is not sent yet.
        self._sending: deque[Call] = deque()
        self._next_stream = 1
        self._streams_max = NUMBER_MAX
        self._window = self._stream_window = _DEFAULT_WINDOW
        self._consumed_bytes = 0
        self._heard_at = now
        # When the answer to a ping must have arrived; None if the client does not wait for one.
        self._answer_by: float | None = None
        # What the peer has said in GOAWAY, for the end of error messages.
        self._farewell = ""
        # Whether the peer has sent its settings, and whether it takes further calls.
        self.is_greeted = False
        self.is_open = True
        self.on_done: Callable[[Call], None] | None = None

    @property
    def call_count(self) -> int:
        """The number of calls that are not done."""
        return len(self._streams) + len(self._waiting)

    def add(self, call: Call) -> None:
        """Send a call with the next output."""
        if self.is_open:
            self._waiting.append(call)
        else:
            self._finish(call, self._not_begun())

    def cancel(self, call: Call, failure: Failure | None = None) -> None:
        """End a call, and tell the peer if it knows the call."""
        if call.is_done:
            return
        if call.stream:
            self._control.append(frames.encode(frames.RST_STREAM, 0, call.stream, _CANCEL.to_bytes(4)))
        else:
            self._waiting.remove(call)
        self._finish(call, failure)

    def grant(self, call: Call, size: int) -> None:
        """Widen the window of a stream."""
        if not call.is_done:
            self._control.append(frames.encode(frames.WINDOW_UPDATE, 0, call.stream, size.to_bytes(4)))

    def fail(self, reason: str, code: StatusCode = StatusCode.UNAVAILABLE) -> None:
        """End all calls, because the connection has ended."""
        self._refuse_above(NUMBER_MAX)
        for call in list(self._streams.values()):
            self._finish(
                call, Failure(code, f"the connection to {self._target} has ended: {reason}{self._farewell}")
            )

    def abandon(self) -> None:
        """Take no further calls, and end those that another node can take over."""
        self._refuse_above(NUMBER_MAX)
        for call in list(self._streams.values()):
            if not call.is_patient:
                self.cancel(call, Failure(StatusCode.UNAVAILABLE, f"{self._target} is not responding"))

    # --- time ---

    def hear(self, now: float) -> None:
        """Note a sign of life of the peer."""
        self._heard_at, self._answer_by = now, None

    def ping(self) -> None:
        """Ask the peer for a sign of life, with the next output."""
        self._control.append(frames.encode(frames.PING, 0, 0, bytes(8)))

    def keepalive_at(self) -> float:
        """When `check_time` will send a ping, or give up waiting for its answer."""
        if self._answer_by is None:
            return self._heard_at + _channels.KEEPALIVE_MS / 1000
        return self._answer_by

    def check_time(self, now: float) -> float:
        """End calls that are late, and ping a silent peer. Returns when to check again."""
        if self.call_count and now >= self.keepalive_at():
            if self._answer_by is None:
                self._answer_by = now + self._ping_timeout_ms() / 1000
                self.ping()
            else:
                self.fail("the node is not responding to pings")
        check_at = self.keepalive_at()
        for call in (*self._waiting, *self._streams.values()):
            if call.is_late(now):
                self.cancel(call, too_late())
            else:
                check_at = min(check_at, call.deadline)
        return check_at if self.call_count else math.inf

    def _ping_timeout_ms(self) -> int:
        calls = self._streams.values()
        is_patient = any(call.is_patient and len(call.body) >= _channels.LARGE_BYTES for call in calls)
        return _channels.PATIENT_TIMEOUT_MS if is_patient else _channels.KEEPALIVE_TIMEOUT_MS

    # --- output ---

    def output(self, now: float) -> bytes:
        """The next bytes for the socket; empty if nothing can be sent now."""
        parts, self._control = self._control, []
        while self._waiting and len(self._streams) < self._streams_max:
            self._begin(self._waiting.popleft(), now, parts)
        if self._sending:
            self._send_bodies(parts)
        return b"".join(parts)

    def _begin(self, call: Call, now: float, parts: list[bytes]) -> None:
        stream = call.stream = self._next_stream
        self._next_stream += 2
        self._streams[stream] = call
        call.window = self._stream_window
        block = call.block + headers.encode_timeout(call.deadline - now)
        parts.append(frames.encode_headers(stream, headers.NO_TABLE + block if stream == 1 else block))
        size = len(call.body)
        if 0 < size <= PAYLOAD_BYTES_MAX and size <= call.window and size <= self._window:
            # Nearly all requests fit into one frame.
            call.sent_bytes = size
            self._window -= size
            parts.append(frames.encode(frames.DATA, frames.END_STREAM, stream, call.body))
        elif self._send_frame(call, parts) < size:
            self._sending.append(call)
        if stream == NUMBER_MAX:
            self._refuse_above(stream)

    def _send_bodies(self, parts: list[bytes]) -> None:
        """Let the calls take turns until the portion is full or all windows are closed."""
        portion_bytes = blocked = 0
        while blocked < len(self._sending) and portion_bytes < _PORTION_BYTES:
            call = self._sending.popleft()
            if call.is_done:
                continue
            size = self._send_frame(call, parts)
            portion_bytes += size
            blocked = 0 if size else blocked + 1
            if call.sent_bytes < len(call.body):
                self._sending.append(call)

    def _send_frame(self, call: Call, parts: list[bytes]) -> int:
        start, total = call.sent_bytes, len(call.body)
        size = min(total - start, call.window, self._window, PAYLOAD_BYTES_MAX)
        if size <= 0:
            return 0
        end = call.sent_bytes = start + size
        call.window -= size
        self._window -= size
        flags = frames.END_STREAM if end == total else 0
        parts.append(frames.encode(frames.DATA, flags, call.stream, call.body[start:end]))
        return size

    # --- input ---

    def receive(self, data: bytes, now: float) -> None:
        """Handle bytes from the socket. Raises ProtocolError."""
        self._heard_at, self._answer_by = now, None
        for kind, flags, stream, payload in self._parser.feed(data):
            call = self._streams.get(stream)
            if kind == frames.HEADERS:
                if call is None:
                    continue
                if flags & frames.END_STREAM:
                    call.trailers = payload
                    self._end(call)
                else:
                    call.headers = payload
            elif kind == frames.DATA:
                self._on_data(call, flags, payload)
            elif not stream:
                self._on_control(kind, flags, payload)
            elif call is not None and kind == frames.WINDOW_UPDATE:
                call.window += int.from_bytes(payload) & NUMBER_MAX
            elif call is not None and kind == frames.RST_STREAM:
                self._on_reset(call, int.from_bytes(payload))

    def _on_data(self, call: Call | None, flags: int, payload: bytes) -> None:
        self._consumed_bytes += len(payload)
        if (size := self._consumed_bytes + self._parser.padding_bytes) >= _REFILL_BYTES:
            self._control.append(frames.encode(frames.WINDOW_UPDATE, 0, 0, size.to_bytes(4)))
            self._consumed_bytes = self._parser.padding_bytes = 0
        if call is None:
            return
        if payload:
            call.parts.append(payload)
            call.received_bytes += len(payload)
        bytes_max = self._message_bytes_max
        if self._has_streams:
            if self.on_done is not None:
                self.on_done(call)
        elif call.received_bytes > bytes_max and (failure := call.check_size(bytes_max)):
            self.cancel(call, failure)
            return
        if flags & frames.END_STREAM:
            self._end(call)

    def _on_control(self, kind: int, flags: int, payload: bytes) -> None:
        if kind == frames.WINDOW_UPDATE:
            self._window += int.from_bytes(payload) & NUMBER_MAX
        elif kind == frames.GOAWAY:
            text = payload[8:][:_REASON_BYTES_MAX].decode(errors="replace")
            reason = f": {text!r}" if text else ""
            self._farewell = f" (GOAWAY with HTTP/2 code {int.from_bytes(payload[4:8])}{reason})"
            self._refuse_above(int.from_bytes(payload[:4]) & NUMBER_MAX)
        elif kind == frames.PING and not flags & frames.ACK:
            self._control.append(frames.encode(frames.PING, frames.ACK, 0, payload))
        elif kind == frames.SETTINGS and not flags & frames.ACK:
            for name, value in _SETTING.iter_unpack(payload):
                self._apply(name, value)
            self._control.append(frames.encode(frames.SETTINGS, frames.ACK, 0))
            self.is_greeted = True

    def _apply(self, setting: int, value: int) -> None:
        if setting == _MAX_CONCURRENT_STREAMS:
            self._streams_max = value
        elif setting == _INITIAL_WINDOW_SIZE:
            if value > NUMBER_MAX:
                raise ProtocolError("a window is too large")
            for call in self._streams.values():
                call.window += value - self._stream_window
            self._stream_window = value

    def _on_reset(self, call: Call, code: int) -> None:
        # HAProxy also refuses a stream if its node dies after it got the request. So the code proves nothing.
        if code == _REFUSED_STREAM and not call.headers and call.sent_bytes < len(call.body):
            self._finish(call, self._not_begun())
        else:
            status = _RESETS.get(code, StatusCode.INTERNAL)
            self._finish(call, Failure(status, f"{self._target} reset the request with HTTP/2 error {code}"))

    def _refuse_above(self, last_stream: int) -> None:
        """Take no further calls, and end those that the peer will not see or will ignore."""
        self.is_open = False
        ignored = [call for call in self._streams.values() if call.stream > last_stream and not call.headers]
        for call in (*ignored, *self._waiting):
            self._finish(call, self._not_begun())
        self._waiting.clear()

    def _end(self, call: Call) -> None:
        if call.sent_bytes < len(call.body):
            # The peer has answered early. Its stream would wait for the rest of the request.
            self.cancel(call)
        else:
            self._finish(call, None)

    def _finish(self, call: Call, failure: Failure | None) -> None:
        self._streams.pop(call.stream, None)
        call.failure, call.is_done = failure, True
        if self.on_done is not None:
            self.on_done(call)

    def _not_begun(self) -> NotBegun:
        return NotBegun(f"{self._target} did not accept the request{self._farewell}")
