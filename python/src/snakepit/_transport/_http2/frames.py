"""Encodes and parses the frames of HTTP/2 (RFC 9113). No IO."""

from __future__ import annotations

import struct
from typing import Final

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
# Every peer accepts frames of this size, and the client allows no larger ones.
PAYLOAD_BYTES_MAX: Final = 16_384
BLOCK_BYTES_MAX: Final = 1024 * 1024
# The largest window, and the largest id of a stream.
NUMBER_MAX: Final = 2**31 - 1

# Kinds of frames.
DATA: Final = 0
HEADERS: Final = 1
RST_STREAM: Final = 3
SETTINGS: Final = 4
PUSH_PROMISE: Final = 5
PING: Final = 6
GOAWAY: Final = 7
WINDOW_UPDATE: Final = 8
CONTINUATION: Final = 9

# Flags.
END_STREAM: Final = 0x1
ACK: Final = 0x1
END_HEADERS: Final = 0x4
PADDED: Final = 0x8
PRIORITY: Final = 0x20

# The first number has the length of the payload in three bytes, and the kind in one.
_HEAD: Final = struct.Struct(">IBI")
_HEAD_BYTES: Final = _HEAD.size
_PRIORITY_BYTES: Final = 5
_FIXED_SIZES: Final = {RST_STREAM: 4, PING: 8, WINDOW_UPDATE: 4}

# Kind, flags, id of the stream, and payload.
Frame = tuple[int, int, int, bytes]


class ProtocolError(Exception):
    """The peer has broken the rules of HTTP/2. The connection cannot be used any more."""


def encode(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    """One frame."""
    return _HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload


def encode_headers(stream: int, block: bytes) -> bytes:
    """The frames for a block of headers of any size."""
    if len(block) <= PAYLOAD_BYTES_MAX:
        return encode(HEADERS, END_HEADERS, stream, block)
    starts = range(0, len(block), PAYLOAD_BYTES_MAX)
    return b"".join(
        encode(
            CONTINUATION if start else HEADERS,
            END_HEADERS if start == starts[-1] else 0,
            stream,
            block[start : start + PAYLOAD_BYTES_MAX],
        )
        for start in starts
    )


class Parser:
    """Splits received bytes into frames. It removes padding, and joins the parts of a block of headers."""

    __slots__ = ("_rest", "_unfinished", "padding_bytes")

    def __init__(self) -> None:
        self._rest = b""
        # A HEADERS frame whose CONTINUATION frames are not complete.
        self._unfinished: Frame | None = None
        # The padding of DATA frames, which counts against the window of the connection.
        self.padding_bytes = 0

    def feed(self, data: bytes) -> list[Frame]:
        """The frames that these bytes complete. Raises ProtocolError."""
        data = self._rest + data
        frames: list[Frame] = []
        start, available = 0, len(data)
        while available - start >= _HEAD_BYTES:
            first, flags, stream = _HEAD.unpack_from(data, start)
            size, kind = first >> 8, first & 0xFF
            if size > PAYLOAD_BYTES_MAX:
                raise ProtocolError("the answer is not HTTP/2, or has a frame that is too large")
            end = start + _HEAD_BYTES + size
            if end > available:
                break
            frame = (kind, flags, stream & NUMBER_MAX, data[end - size : end])
            start = end
            is_simple = kind == DATA or (kind == HEADERS and flags & END_HEADERS)
            if is_simple and not flags & (PADDED | PRIORITY) and self._unfinished is None:
                frames.append(frame)
            elif whole := self._complete(*frame):
                frames.append(whole)
        self._rest = data[start:]
        return frames

    def _complete(self, kind: int, flags: int, stream: int, payload: bytes) -> Frame | None:
        if self._unfinished is not None:
            _, first_flags, first_stream, block = self._unfinished
            if kind != CONTINUATION or stream != first_stream:
                raise ProtocolError("another frame interrupts a block of headers")
            if len(block) + len(payload) > BLOCK_BYTES_MAX:
                raise ProtocolError("a block of headers is too large")
            kind, flags, payload = HEADERS, first_flags | flags & END_HEADERS, block + payload
        elif kind in (DATA, HEADERS):
            size, payload = len(payload), _content(kind, flags, payload)
            self.padding_bytes += size - len(payload) if kind == DATA else 0
        else:
            _check(kind, len(payload))
        frame = (kind, flags, stream, payload)
        self._unfinished = frame if kind == HEADERS and not flags & END_HEADERS else None
        return None if self._unfinished else frame


def _content(kind: int, flags: int, payload: bytes) -> bytes:
    start, end = 0, len(payload)
    if flags & PADDED:
        start, end = 1, end - int.from_bytes(payload[:1])
    if kind == HEADERS and flags & PRIORITY:
        start += _PRIORITY_BYTES
    if start > end:
        raise ProtocolError("a frame is shorter than its padding")
    return payload[start:end]


def _check(kind: int, size: int) -> None:
    if kind in (CONTINUATION, PUSH_PROMISE):
        raise ProtocolError(f"a frame of kind {kind} is not allowed here")
    if (
        size != _FIXED_SIZES.get(kind, size)
        or (kind == SETTINGS and size % 6)
        or (kind == GOAWAY and size < 8)
    ):
        raise ProtocolError(f"a frame of kind {kind} cannot have {size} bytes")
