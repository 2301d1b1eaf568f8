"""Tests of the state of an HTTP/2 connection, by the bytes that it receives and sends."""

from __future__ import annotations

import contextlib
import math
import struct
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from snakepit import errors
from snakepit._proto.snakepit_bridge_pb2 import PingResponse
from snakepit._transport import _status
from snakepit._transport._http2 import frames, headers
from snakepit._transport._http2.call import Call, encode_message
from snakepit._transport._http2.connection import Connection
from snakepit._transport._http2.failure import Failure
from snakepit._transport._http2.frames import Frame, ProtocolError, encode

STREAMS_MAX, WINDOW = 3, 4
OK = (("grpc-status", "0"),)


class Peer:
    """The other side of a connection."""

    def __init__(self, *settings: tuple[int, int], bytes_max: int = 2**30) -> None:
        self.connection = Connection("node:1", bytes_max, 0.0)
        assert self.connection.output(0.0).startswith(frames.PREFACE)
        self.set(*settings)
        assert self.read() == [(frames.SETTINGS, frames.ACK, 0, b"")]

    def call(self, body: bytes = b"body", deadline: float = math.inf) -> Call:
        call = Call(b"", body, deadline)
        self.connection.add(call)
        return call

    def read(self) -> list[Frame]:
        return frames.Parser().feed(b"".join(iter(lambda: self.connection.output(0.0), b"")))

    def write(self, kind: int, flags: int, stream: int, payload: bytes = b"") -> None:
        self.connection.receive(encode(kind, flags, stream, payload), 0.0)

    def set(self, *settings: tuple[int, int]) -> None:
        self.write(frames.SETTINGS, 0, 0, b"".join(struct.pack(">HI", *pair) for pair in settings))

    def answer(self, stream: int, body: bytes, trailers: tuple[tuple[str, str], ...] = OK) -> None:
        self.write(frames.HEADERS, frames.END_HEADERS, stream, b"\x88")
        self.write(frames.DATA, 0, stream, body)
        self.write(frames.HEADERS, frames.END_HEADERS | frames.END_STREAM, stream, headers.encode(trailers))


def error_of(call: Call) -> errors.SnakepitError:
    assert call.is_done
    with pytest.raises(Failure) as caught:
        call.response(PingResponse)
    return _status.from_rpc_error(caught.value)


def test_only_unsent_requests_are_not_done_after_a_break() -> None:
    peer = Peer((WINDOW, 2))
    sent = peer.call()
    peer.read()
    unsent = peer.call()
    peer.connection.fail("reset")
    assert [error_of(call).maybe_done for call in (sent, unsent, peer.call())] == [True, False, False]


def test_goaway_refuses_only_later_streams() -> None:
    peer = Peer()
    first, second, third = peer.call(), peer.call(), peer.call()
    peer.read()
    peer.write(frames.GOAWAY, 0, 0, struct.pack(">II", 3, 0))
    assert (first.is_done, second.is_done, peer.connection.is_open) == (False, False, False)
    peer.answer(1, bytes(5))
    peer.connection.fail("closed")
    assert first.response(PingResponse) == PingResponse()
    assert (error_of(second).maybe_done, error_of(third).maybe_done) == (True, False)


@pytest.mark.parametrize("code", range(14))
def test_only_a_refused_stream_without_its_end_is_not_done(code: int) -> None:
    peer = Peer((WINDOW, 4))
    whole, part = peer.call(b"body"), peer.call(b"longer body")
    peer.read()
    for stream in (1, 3):
        peer.write(frames.RST_STREAM, 0, stream, code.to_bytes(4))
    assert (error_of(whole).maybe_done, error_of(part).maybe_done) == (True, code != 7)


def test_errors_have_the_code_and_the_text_of_goaway() -> None:
    peer = Peer()
    calls = peer.call(), peer.call()
    peer.read()
    peer.write(frames.GOAWAY, 0, 0, struct.pack(">II", 1, 11) + b"too_many_pings\x1b" + bytes(5000))
    peer.connection.fail("closed")
    for call in calls:
        message = error_of(call).message
        assert "GOAWAY with HTTP/2 code 11: 'too_many_pings\\x1b" in message
        assert message.isprintable()
        assert len(message) < 1000


def test_a_response_has_time_while_it_grows() -> None:
    peer = Peer()
    slow, stalled, silent = calls = [Call(b"", b"body", 5, 12) for _ in range(3)]
    for call in calls:
        peer.connection.add(call)
    peer.read()
    peer.write(frames.DATA, 0, stalled.stream, b"x")
    for now, running in ((5, [slow, stalled]), (10, [slow]), (12, [])):
        peer.write(frames.DATA, 0, slow.stream, b"x")
        peer.connection.check_time(now)
        assert [call for call in calls if not call.is_done] == running
    assert "the request timed out" in error_of(silent).message


@pytest.mark.parametrize(
    ("size", "is_patient", "end"), [(10**5, True, 70), (10**5, False, 15), (9, True, 15)]
)
def test_only_patient_large_requests_wait_long_for_a_ping(size: int, is_patient: bool, end: int) -> None:
    peer = Peer()
    peer.connection.add(Call(b"", bytes(size), math.inf, is_patient=is_patient))
    peer.read()
    assert peer.connection.check_time(10) == end


@pytest.mark.parametrize("body", [b"", bytes(10), b"\0\0\0\0\2x", b"\1\0\0\0\0", b"\0\0\0\0\1\xff"])
def test_wrong_response_may_be_done(body: bytes) -> None:
    peer = Peer()
    call = peer.call()
    peer.read()
    peer.answer(1, body)
    assert "the response is not valid" in str(error_of(call))
    assert error_of(call).maybe_done


def test_status_with_text() -> None:
    peer = Peer()
    call = peer.call()
    peer.read()
    peer.answer(1, b"", (("grpc-status", "3"), ("grpc-message", "Zo%C3%AB 100%")))
    assert (type(error_of(call)), error_of(call).message) == (errors.Invalid, "Zoë 100%")


def test_large_response_is_cancelled() -> None:
    peer = Peer(bytes_max=10)
    call = peer.call()
    peer.read()
    peer.answer(1, b"\0" + (500).to_bytes(4) + bytes(11))
    assert "the response has 500 bytes" in str(error_of(call))
    assert [frame[0] for frame in peer.read()] == [frames.RST_STREAM]


def test_calls_wait_for_a_free_stream() -> None:
    peer = Peer((STREAMS_MAX, 1))
    _, cancelled, _ = peer.call(), peer.call(), peer.call(b"last")
    assert {frame[2] for frame in peer.read()} == {1}
    peer.connection.cancel(cancelled)
    peer.answer(1, bytes(5))
    assert peer.read()[1:] == [(frames.DATA, frames.END_STREAM, 3, b"last")]


def test_early_answer_ends_the_request() -> None:
    peer = Peer((WINDOW, 1))
    peer.call()
    peer.read()
    peer.answer(1, b"", (("grpc-status", "16"),))
    peer.set((WINDOW, 100))
    assert [frame[0] for frame in peer.read()] == [frames.RST_STREAM, frames.SETTINGS]


def test_time_limits_and_pings() -> None:
    peer = Peer()
    short, long = peer.call(deadline=2), peer.call()
    peer.read()
    assert (peer.connection.check_time(1), peer.connection.check_time(2)) == (2, 10)
    assert isinstance(error_of(short), errors.Unknown)
    assert peer.connection.check_time(10) == 15
    peer.write(frames.PING, 0, 0, b"12345678")
    assert [frame[:2] for frame in peer.read()] == [
        (frames.RST_STREAM, 0),
        (frames.PING, 0),
        (frames.PING, 1),
    ]
    assert (peer.connection.check_time(20), long.is_done) == (25, False)
    assert peer.connection.check_time(25) == math.inf
    assert error_of(long).maybe_done


def test_window_of_the_connection_is_refilled_also_for_cancelled_calls() -> None:
    peer = Peer()
    for _ in range(1024):
        peer.write(frames.DATA, frames.PADDED, 1, b"\x09" + bytes(16_383))
    assert peer.read() == [(frames.WINDOW_UPDATE, 0, 0, (2**24).to_bytes(4))]


@given(
    st.lists(st.integers(1, 100_000), min_size=1, max_size=4),
    st.lists(st.tuples(st.integers(-1, 4), st.integers(1, 70_000)), max_size=20),
)
def test_requests_stay_within_the_windows(sizes: list[int], grants: list[tuple[int, int]]) -> None:
    peer, initial = Peer((WINDOW, 100)), 100
    bodies = {2 * index + 1: (bytes(range(251)) * 400)[:size] for index, size in enumerate(sizes)}
    windows = {0: 65_535} | dict.fromkeys(bodies, initial)
    received = dict.fromkeys(bodies, b"")
    for body in bodies.values():
        peer.call(body)
    # -1 changes the setting for all streams, 0 opens the connection's window, and others that of a stream.
    for which, size in [*grants, (-1, 10**6), (0, 10**6), (0, 1)]:
        for kind, flags, stream, payload in peer.read():
            if kind == frames.DATA:
                windows[0] -= len(payload)
                windows[stream] -= len(payload)
                assert min(windows[0], windows[stream]) >= 0
                received[stream] += payload
                assert bool(flags & frames.END_STREAM) == (received[stream] == bodies[stream])
        if which < 0:
            peer.set((WINDOW, size))
            windows |= {stream: windows[stream] + size - initial for stream in bodies}
            initial = size
        elif (stream := max(0, 2 * which - 1)) in windows:
            peer.write(frames.WINDOW_UPDATE, 0, stream, size.to_bytes(4))
            windows[stream] += size
    assert received == bodies


@given(st.lists(st.tuples(st.integers(0, 9), st.integers(0, 63), st.integers(0, 4), st.binary(max_size=12))))
def test_every_call_ends_once_whatever_arrives(sent: list[Frame]) -> None:
    peer = Peer((STREAMS_MAX, 2))
    done: list[Call] = []
    peer.connection.on_done = done.append
    calls = [peer.call() for _ in range(3)]
    with contextlib.suppress(ProtocolError):
        for frame in sent:
            peer.read()
            peer.write(*frame)
    peer.connection.fail("closed")
    assert sorted(map(id, done)) == sorted(map(id, calls))
    for call in calls:
        with contextlib.suppress(Failure):
            call.response(PingResponse)


NUMBERS = st.integers(0, 13).map(lambda number: number.to_bytes(4))
STREAMS = st.sampled_from([1, 3, 5, 7])
VALID_FRAMES = st.one_of(
    st.tuples(st.sampled_from([frames.RST_STREAM, frames.WINDOW_UPDATE]), st.just(0), STREAMS, NUMBERS),
    st.tuples(st.just(frames.GOAWAY), st.just(0), st.just(0), st.tuples(NUMBERS, NUMBERS).map(b"".join)),
    st.tuples(st.just(frames.HEADERS), st.sampled_from([4, 5]), STREAMS, st.sampled_from([b"\x88", b"\x8e"])),
    st.tuples(st.just(frames.DATA), st.integers(0, 1), STREAMS, st.binary(max_size=6)),
)


@given(st.lists(VALID_FRAMES, max_size=12))
def test_a_whole_request_may_be_done_unless_goaway_excludes_it(sent: list[Frame]) -> None:
    peer = Peer((STREAMS_MAX, 3), (WINDOW, 4))
    calls = [peer.call(body) for body in (b"body", b"longer body", b"body", b"body")]
    whole, last_stream = set(), frames.NUMBER_MAX
    for frame in sent:
        whole |= {stream for kind, flags, stream, _ in peer.read() if (kind, flags) == (frames.DATA, 1)}
        peer.write(*frame)
        if frame[0] == frames.GOAWAY:
            last_stream = min(last_stream, int.from_bytes(frame[3][:4]))
    peer.connection.fail("closed")
    for call in calls:
        assert error_of(call).maybe_done or call.stream not in whole or call.stream > last_stream


@given(st.text(max_size=30), st.lists(st.integers(0, 130)), st.integers(0, 9), st.integers(1, 40))
def test_a_response_does_not_depend_on_frames_and_packets(
    text: str, cuts: list[int], padding: int, packet_bytes: int
) -> None:
    peer = Peer()
    call = peer.call()
    peer.read()
    response = PingResponse(message=text)
    body, trailers = encode_message(response, 1000), headers.encode(OK)
    data = encode(frames.HEADERS, frames.END_HEADERS, 1, b"\x88")
    for start, end in pairwise([0, *sorted(cuts), None]):
        data += encode(frames.DATA, frames.PADDED, 1, bytes([padding]) + body[start:end] + bytes(padding))
    data += encode(frames.HEADERS, frames.END_STREAM, 1, trailers[:padding])
    data += encode(frames.CONTINUATION, frames.END_HEADERS, 1, trailers[padding:])
    for start in range(0, len(data), packet_bytes):
        assert not call.is_done
        peer.connection.receive(data[start : start + packet_bytes], 0.0)
    assert call.response(PingResponse) == response
