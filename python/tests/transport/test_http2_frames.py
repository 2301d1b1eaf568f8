"""Property tests of the frames and headers of HTTP/2."""

from __future__ import annotations

import base64
import contextlib
import math
from itertools import pairwise

import hpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from snakepit._transport._http2 import frames, headers
from snakepit._transport._http2.frames import Frame, Parser, ProtocolError, encode

STREAMS = st.integers(1, frames.NUMBER_MAX)
PAYLOADS = st.binary(max_size=40) | st.sampled_from([b"x" * frames.PAYLOAD_BYTES_MAX])
FRAMES = st.one_of(
    st.tuples(st.just(frames.DATA), st.sampled_from([0, frames.END_STREAM]), STREAMS, PAYLOADS),
    st.tuples(st.just(frames.HEADERS), st.sampled_from([4, 5]), STREAMS, PAYLOADS),
    st.tuples(st.just(frames.PING), st.integers(0, 1), st.just(0), st.binary(min_size=8, max_size=8)),
    # Kinds that later versions of HTTP/2 may define.
    st.tuples(st.integers(10, 255), st.integers(0, 255), STREAMS, PAYLOADS),
)
CUTS = st.lists(st.integers(0, 200))


def parse(data: bytes, cuts: list[int]) -> list[Frame]:
    parser = Parser()
    pieces = (data[start:end] for start, end in pairwise([0, *sorted(cuts), None]))
    return [frame for piece in pieces for frame in parser.feed(piece)]


@given(st.lists(FRAMES, max_size=8), CUTS)
def test_frames_do_not_depend_on_packets(sent: list[Frame], cuts: list[int]) -> None:
    assert parse(b"".join(encode(*frame) for frame in sent), cuts) == sent


@given(st.binary(max_size=40), st.integers(0, 255), CUTS)
def test_padding_and_priority_are_removed(content: bytes, padding: int, cuts: list[int]) -> None:
    data = encode(frames.DATA, frames.PADDED, 1, bytes([padding]) + content + bytes(padding))
    flags = frames.PADDED | frames.PRIORITY | frames.END_HEADERS
    block = encode(frames.HEADERS, flags, 1, bytes([padding]) + b"12345" + content + bytes(padding))
    assert [frame[3] for frame in parse(data + block, cuts)] == [content, content]
    parser = Parser()
    parser.feed(data + block)
    assert parser.padding_bytes == padding + 1


@given(st.integers(0, 3), st.integers(-1, 1), CUTS)
def test_large_blocks_are_split_and_joined(count: int, extra: int, cuts: list[int]) -> None:
    block = (bytes(range(251)) * 200)[: max(0, count * frames.PAYLOAD_BYTES_MAX + extra)]
    assert parse(frames.encode_headers(3, block), cuts) == [(frames.HEADERS, frames.END_HEADERS, 3, block)]


@given(
    st.lists(st.tuples(st.integers(0, 10), st.integers(0, 255), st.integers(0, 3), st.binary())), st.binary()
)
def test_wrong_bytes_raise_only_protocol_errors(sent: list[Frame], noise: bytes) -> None:
    with contextlib.suppress(ProtocolError):
        Parser().feed(b"".join(encode(*frame) for frame in sent) + noise)
    with contextlib.suppress(ProtocolError):
        headers.decode(noise)


@pytest.mark.parametrize(
    "data",
    [
        b"HTTP/1.1 400 Bad Request\r\n",
        encode(frames.DATA, frames.PADDED, 1),
        encode(frames.DATA, frames.PADDED, 1, b"\x02x"),
        encode(frames.CONTINUATION, frames.END_HEADERS, 1),
        encode(frames.HEADERS, 0, 1) + encode(frames.DATA, 0, 1),
        encode(frames.HEADERS, 0, 1) + encode(frames.CONTINUATION, 0, 3),
        encode(frames.HEADERS, 0, 1) + encode(frames.CONTINUATION, 0, 1, bytes(16_000)) * 70,
        encode(frames.SETTINGS, 0, 0, bytes(5)),
        encode(frames.GOAWAY, 0, 0, bytes(7)),
        encode(frames.RST_STREAM, 0, 1),
        encode(frames.PUSH_PROMISE, 0, 1, bytes(4)),
    ],
    ids=len,
)
def test_wrong_frames(data: bytes) -> None:
    with pytest.raises(ProtocolError):
        Parser().feed(data)


NAMES = st.text("abc-", min_size=1, max_size=200)
TEXTS = st.text(st.characters(min_codepoint=32, max_codepoint=126)) | st.integers(0, 20_000).map("x".__mul__)


@given(st.lists(st.tuples(NAMES, TEXTS), max_size=3))
def test_headers_agree_with_another_implementation(pairs: list[tuple[str, str]]) -> None:
    decoded = hpack.Decoder().decode(headers.NO_TABLE + headers.encode(tuple(pairs)))
    assert list[object](decoded) == list[object](pairs)
    encoder = hpack.Encoder()
    encoder.header_table_size = 0
    short = [(name, text[:300]) for name, text in pairs]
    assert list(headers.decode(encoder.encode(short, huffman=True))) == short


WANTED = "x-snakepit-history"
SOME_NAMES = st.sampled_from([WANTED, f"{WANTED}-bin", "date", ":status"]) | NAMES
SOME_TEXTS = st.sampled_from([WANTED, "200", "x" * 200]) | st.text(max_size=9)


@given(st.lists(st.tuples(SOME_NAMES, SOME_TEXTS, st.booleans(), st.booleans()), max_size=6))
def test_a_header_is_found_as_if_all_were_decoded(fields: list[tuple[str, str, bool, bool]]) -> None:
    encoder = hpack.Encoder()
    encoder.header_table_size = 0
    block = b"".join(
        encoder.encode([(name, text, is_sensitive)], huffman=huffman)
        for name, text, is_sensitive, huffman in fields
    )
    expected = [(name, text) for name, text, _, _ in fields if name == WANTED]
    assert list(headers.find(block, WANTED)) == expected[:1]


@given(st.binary(max_size=20), st.binary(max_size=20), st.integers(0, 255), st.integers(0, 30))
def test_damaged_headers_raise_only_protocol_errors(before: bytes, after: bytes, byte: int, at: int) -> None:
    valid = headers.encode(((WANTED, "ab.1"),))
    block = before + valid[:at] + bytes([byte]) + valid[at + 1 :] + after
    assert [name for name, _ in headers.find(block, WANTED)] in ([], [WANTED])
    with contextlib.suppress(ProtocolError):
        headers.decode(block)


@given(st.binary())
def test_binary_headers(value: bytes) -> None:
    [(_, text)] = headers.decode(headers.encode((("x-bin", value),)))
    assert base64.b64decode(text + "==") == value


@given(st.floats(0, 1e7))
def test_time_limits_are_rounded_up(timeout_s: float) -> None:
    [(name, text)] = headers.decode(headers.encode_timeout(timeout_s))
    assert (name, len(text) <= 9) == ("grpc-timeout", True)
    assert timeout_s * 1000 <= int(text[:-1]) * {"m": 1, "S": 1000}[text[-1]] <= timeout_s * 1000 + 1000
    assert headers.encode_timeout(math.inf) == b""
