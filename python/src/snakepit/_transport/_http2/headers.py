"""Encodes and decodes blocks of headers (HPACK, RFC 7541). No IO.

Neither side has a dynamic table. So each block can be read alone, and a block that nobody needs is skipped.
"""

from __future__ import annotations

import base64
import contextlib
import functools
import math
from typing import Final

import hpack

from snakepit._transport._http2.frames import BLOCK_BYTES_MAX, ProtocolError
from snakepit._transport._methods import Headers, Metadata
from snakepit._version import __version__

# Sets the size of the dynamic table to 0. A peer that has lowered its limit expects this in the first block.
NO_TABLE: Final = b"\x20"
# A literal header that proxies must not put into their tables either, because it may be a token.
_LITERAL: Final = b"\x10"
# gRPC allows eight digits.
_TIMEOUT_MAX: Final = 99_999_999
_CACHED_BYTES_MAX: Final = 1024


def encode_route(authority: str, path: str, *, is_encrypted: bool) -> bytes:
    """The headers that all requests of a method to one node begin with."""
    return encode(
        (
            (":method", "POST"),
            (":scheme", "https" if is_encrypted else "http"),
            (":path", path),
            (":authority", authority),
            ("te", "trailers"),
            ("content-type", "application/grpc"),
            ("user-agent", f"snakepit-python/{__version__}"),
        )
    )


def encode(headers: Headers) -> bytes:
    """Headers without compression. Binary values are sent in Base64, as gRPC demands."""
    block = b""
    for name, value in headers:
        text = value.encode() if isinstance(value, str) else base64.b64encode(value).rstrip(b"=")
        block += _start(name, len(text)) + text
    return block


def encode_timeout(timeout_s: float) -> bytes:
    """The header with the time limit. It is rounded up, so that the node does not give up first."""
    if timeout_s * 1000 < _TIMEOUT_MAX:
        return _timeout(math.ceil(timeout_s * 1000), b"m")
    return _timeout(math.ceil(timeout_s), b"S") if timeout_s < _TIMEOUT_MAX else b""


@functools.lru_cache(maxsize=256)
def _timeout(number: int, unit: bytes) -> bytes:
    text = b"%d%b" % (max(1, number), unit)
    return b"\x10\x0cgrpc-timeout%c%b" % (len(text), text)


def decode(block: bytes) -> Metadata:
    """The headers in a block. Raises ProtocolError."""
    # The trailers of all successful calls have the same bytes, so they are decoded only once.
    return _decode_cached(block) if len(block) <= _CACHED_BYTES_MAX else _decode(block)


def find(block: bytes, name: str) -> Metadata:
    """The first header with this name, which HPACK's static table must lack. Empty if there is none.

    The headers of responses differ each time, and to decode all of them would take as long as the call.
    """
    plain, compressed = _spellings(name)
    if compressed not in block and plain not in block:
        return ()
    at = 0
    with contextlib.suppress(IndexError, ProtocolError):
        while at < len(block):
            start, first = at, block[at]
            if first & 0x80 or first & 0xE0 == 0x20:
                # An entry of the static table, or the size of the dynamic one.
                _, at = _read_number(block, at, 0x7F if first & 0x80 else 0x1F)
                continue
            index, at = _read_number(block, at, 0x3F if first & 0x40 else 0x0F)
            spelling = b""
            if not index:
                spelling, at = _read_text(block, at)
            _, at = _read_text(block, at)
            if spelling in (plain, compressed):
                return decode(block[start:at])
    return ()


@functools.cache
def _spellings(name: str) -> tuple[bytes, bytes]:
    """The bytes of a name, without and with Huffman's code."""
    return name.encode(), hpack.Encoder().huffman_coder.encode(name.encode())


def _read_text(block: bytes, at: int) -> tuple[bytes, int]:
    size, at = _read_number(block, at, 0x7F)
    return block[at : at + size], at + size


def _read_number(block: bytes, at: int, mask: int) -> tuple[int, int]:
    """A number that begins in these bits of a byte, and the position after it."""
    number = block[at] & mask
    if number < mask:
        return number, at + 1
    for shift in range(0, 35, 7):
        at += 1
        number += (block[at] & 0x7F) << shift
        if block[at] < 0x80:
            return number, at + 1
    raise ProtocolError("a number in its headers is too large")


def _decode(block: bytes) -> Metadata:
    decoder = hpack.Decoder(BLOCK_BYTES_MAX)
    decoder.header_table_size = 0
    try:
        pairs = decoder.decode(block, raw=True)
    except hpack.HPACKError as error:
        raise ProtocolError(f"its headers cannot be decoded: {error}") from None
    return tuple((name.decode(errors="replace"), value.decode(errors="replace")) for name, value in pairs)


_decode_cached: Final = functools.lru_cache(maxsize=256)(_decode)


@functools.lru_cache(maxsize=1024)
def _start(name: str, value_bytes: int) -> bytes:
    """All of a header except its value."""
    text = name.encode()
    return _LITERAL + _length(len(text)) + text + _length(value_bytes)


def _length(number: int) -> bytes:
    if number < 0x7F:
        return number.to_bytes()
    encoded = bytearray(b"\x7f")
    number -= 0x7F
    while number >= 0x80:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)
