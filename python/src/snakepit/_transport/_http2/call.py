"""One gRPC call: the bytes of its request, and the meaning of its response. No IO."""

from __future__ import annotations

import contextlib
import struct
import time
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote

from google.protobuf.message import DecodeError, Message
from grpc import StatusCode

from snakepit._transport import _attempts
from snakepit._transport._http2 import headers
from snakepit._transport._http2.failure import Failure, too_late
from snakepit._transport._http2.frames import NUMBER_MAX, ProtocolError
from snakepit._transport._methods import A, Metadata

if TYPE_CHECKING:
    import asyncio

# How often a request is sent if connections end before they take it. After that, `_attempts` decides.
SENDS_MAX: Final = 3
# How far a node may be ahead of the reader of a stream.
WINDOW_BYTES: Final = 4 << 20

# Before each message: whether it is compressed, and its size.
_PREFIX: Final = struct.Struct(">BI")
_SUCCESS: Final = ("grpc-status", "0")
_CODES: Final = {str(code.value[0]): code for code in StatusCode}
# The codes that gRPC defines for responses of proxies.
_HTTP_CODES: Final = {
    "400": StatusCode.INTERNAL,
    "401": StatusCode.UNAUTHENTICATED,
    "403": StatusCode.PERMISSION_DENIED,
    "404": StatusCode.UNIMPLEMENTED,
    **dict.fromkeys(("429", "502", "503", "504"), StatusCode.UNAVAILABLE),
}


def encode_message(request: Message, bytes_max: int) -> bytes:
    """The body of a request. Raises Failure if it is too large."""
    message = request.SerializeToString()
    if len(message) > bytes_max:
        raise _too_large("Sent", len(message), bytes_max)
    return _PREFIX.pack(0, len(message)) + message


def decode_message(body: bytes, kind: type[A], bytes_max: int) -> A:
    """The message in the body of a response. Raises Failure."""
    size = len(body) - _PREFIX.size
    if size > bytes_max:
        raise _too_large("Received", size, bytes_max)
    if size < 0 or _PREFIX.unpack_from(body) != (0, size):
        raise _not_valid("it is not one complete message without compression")
    try:
        return kind.FromString(body[_PREFIX.size :])
    except DecodeError as error:
        raise _not_valid(error) from None


def failure_of(trailers: Metadata, deadline: float) -> Failure:
    """The error in the trailers of a response."""
    values = dict(trailers)
    code = _CODES.get(values.get("grpc-status", ""), StatusCode.UNKNOWN)
    if code is StatusCode.CANCELLED and time.monotonic() >= deadline:
        # The node has noticed the time limit before the client.
        return too_late()
    return Failure(code, unquote(values.get("grpc-message", "")), trailers)


class Call:
    """A request on one connection, and what has arrived of its response. `deadline` may be infinite.

    While the response arrives, `deadline` moves on, up to `last_deadline`.
    """

    __slots__ = (
        "block",
        "body",
        "checked_bytes",
        "deadline",
        "failure",
        "granted_bytes",
        "headers",
        "is_done",
        "is_patient",
        "last_deadline",
        "parts",
        "received_bytes",
        "sent_bytes",
        "stream",
        "trailers",
        "waiter",
        "window",
    )

    waiter: asyncio.Future[None]

    def __init__(
        self, block: bytes, body: bytes, deadline: float, last_deadline: float = 0.0, is_patient: bool = False
    ) -> None:
        self.block = block
        self.body = body
        self.deadline = deadline
        self.last_deadline = last_deadline
        self.is_patient = is_patient
        # 0 until the first byte of the request goes to the socket.
        self.stream = 0
        self.window = 0
        self.sent_bytes = 0
        self.headers = b""
        self.parts: list[bytes] = []
        self.received_bytes = self.checked_bytes = self.granted_bytes = 0
        self.trailers = b""
        self.failure: Failure | None = None
        self.is_done = False

    def response(self, kind: type[A]) -> A:
        """The response of a call that is done. Raises Failure."""
        self.check_end()
        return decode_message(b"".join(self.parts), kind, NUMBER_MAX)

    def move_parts(self, data: bytearray) -> int:
        """Append what has arrived to the data of a stream. Returns by how much to widen its window."""
        data += b"".join(self.parts)
        self.parts.clear()
        if (size := self.received_bytes - self.granted_bytes) < WINDOW_BYTES // 4:
            return 0
        self.granted_bytes += size
        return size

    def take_message(self, data: bytearray, kind: type[A], bytes_max: int) -> A | None:
        """Remove the first message from the data of a stream; None if it is incomplete. Raises Failure."""
        size = int.from_bytes(data[1 : _PREFIX.size])
        if size > bytes_max:
            # Any text looks like this, such as the error page of a proxy.
            with contextlib.suppress(ProtocolError):
                if (":status", "200") not in headers.decode(self.headers):
                    raise self._status(())
            raise _too_large("Received", size, bytes_max)
        if len(data) < (end := _PREFIX.size + size):
            return None
        body = bytes(data[:end])
        del data[:end]
        return decode_message(body, kind, bytes_max)

    def check_end(self, rest: bytes | bytearray = b"") -> None:
        """Raise Failure unless the call has succeeded. `rest` is what is left after a stream's messages."""
        if self.failure is not None:
            raise self.failure
        try:
            trailers = headers.decode(self.trailers)
            if _SUCCESS not in trailers:
                raise self._status(trailers)
        except ProtocolError as error:
            raise _not_valid(error) from None
        if rest:
            raise _not_valid("its last message is incomplete")

    def is_late(self, now: float) -> bool:
        """Whether the time is over. A response that has grown since the last limit gets more time."""
        if now >= self.deadline and self.received_bytes > self.checked_bytes:
            self.checked_bytes = self.received_bytes
            self.deadline = min(self.last_deadline, now + _attempts.ATTEMPT_TIMEOUT_S)
        return now >= self.deadline

    def check_size(self, bytes_max: int) -> Failure | None:
        """The error if more than one message of the largest size has arrived."""
        size = self.received_bytes - _PREFIX.size
        if size <= bytes_max:
            return None
        start = b"".join(self.parts[: _PREFIX.size])
        return _too_large("Received", max(size, int.from_bytes(start[1 : _PREFIX.size])), bytes_max)

    def _status(self, trailers: Metadata) -> Failure:
        if "grpc-status" not in dict(trailers):
            status = dict(headers.decode(self.headers or self.trailers)).get(":status", "none")
            text = f"the response has the HTTP status {status} and no gRPC status; a proxy may have sent it"
            return Failure(_HTTP_CODES.get(status, StatusCode.UNKNOWN), text)
        return failure_of(trailers, self.deadline)


def _not_valid(reason: object) -> Failure:
    return Failure(StatusCode.INTERNAL, f"the response is not valid: {reason}")


def _too_large(verb: str, size: int, limit: int) -> Failure:
    # `_wording` recognises this form, which grpcio uses too.
    return Failure(
        StatusCode.RESOURCE_EXHAUSTED, f"CLIENT: {verb} message larger than max ({size} vs. {limit})"
    )
