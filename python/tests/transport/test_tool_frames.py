"""Small requests of tools travel as frames. They behave like those over HTTP/2."""

from __future__ import annotations

import contextlib
import re
import socket
import struct
import tempfile
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from snakepit import Session, errors
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._transport import _methods
from snakepit._transport._endpoints import Endpoints
from snakepit._transport._http2.call import encode_message
from snakepit._transport._tool_frames import BODY_BYTES_MAX, CONNECTIONS_MAX, HEAD_BYTES_MAX, FrameChannel
from tests.support.fake_node import FakeNode
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S

PATH = _methods.GET_VARIABLE.path.encode()
PING = pb.PingRequest(message="hello")


def frame(head: bytes, body: bytes = b"") -> bytes:
    return struct.pack(">II", len(head), len(body)) + head + body


class Tools:
    """Calls the tools of `framing_tools` in a session of its own."""

    def __init__(self, client: Any) -> None:
        self._client = client
        self.session: Session = client.create_session(uuid.uuid4().hex)

    def __call__(self, tool: str, **arguments: Any) -> Any:
        return self._client.call(tool, self.session, **arguments).value


@pytest.fixture(scope="module")
def real_client() -> Iterator[Any]:
    with (
        local_cluster(adapter="tests.transport.framing_tools", workers=2) as cluster,
        cluster.connect(timeout_s=WAIT_S) as client,
    ):
        yield client


@needs_nodes
class TestWithANode:
    @pytest.fixture
    def call(self, real_client: Any) -> Tools:
        return Tools(real_client)

    def test_a_tool_sees_writes_and_is_the_author_of_its_own(self, call: Tools, real_client: Any) -> None:
        assert call("count") == [1, True]
        call.session["count"] = 10
        assert call("count_async") == 11
        assert call("count") == [12, True]
        assert len(list(real_client.log(session=call.session, variable="count", tool="count"))) == 2

    def test_only_large_requests_need_http2(self, call: Tools) -> None:
        assert call("store", size=BODY_BYTES_MAX - 200) == [True, False]
        assert call("store", size=500_000) == [True, True]

    def test_errors_are_those_of_http2(self, call: Tools) -> None:
        (framed, used_http2), (expected, _) = call("errors", framed=True), call("errors", framed=False)
        assert len(expected) == 11
        assert not used_http2
        # The second run finds the variables in later versions, and the size of their times varies.
        varying = re.compile(r"(?<=version )[12]\b|(?<=has )\d+(?= bytes)")
        assert varying.sub("", str(framed)) == varying.sub("", str(expected))

    def test_more_threads_than_connections(self, call: Tools) -> None:
        assert call("threads", number=CONNECTIONS_MAX + 8) == list(range(CONNECTIONS_MAX + 8))

    def test_a_forked_child_has_its_own_connection(self, call: Tools) -> None:
        assert call("fork") == [True, 0, "c"]

    def test_greenlets_take_turns(self, call: Tools) -> None:
        assert call("greenlets") == "[1, 2, 3, 4] True\n"

    def test_frames_that_are_not_valid_end_only_their_connection(self, call: Tools) -> None:
        largest = frame((PATH + b"\nx:").ljust(HEAD_BYTES_MAX, b"x"), bytes(BODY_BYTES_MAX))
        assert b"grpc-status:7" in call("send", data=largest)
        for data in (
            struct.pack(">II", HEAD_BYTES_MAX + 1, 0),
            struct.pack(">II", 1, BODY_BYTES_MAX + 1),
            frame(b""),
            frame(b"not a path"),
            frame(PATH + b"\nno colon"),
            frame(PATH + b"\nname:\x00"),
        ):
            assert call("send", data=data) == b"", data
        assert call("count") == [1, True]

    def test_streams_are_refused(self, call: Tools) -> None:
        assert b"grpc-status:12" in call("watch")

    def test_closing_the_connection_cancels_its_request(self, call: Tools, tmp_path: Path) -> None:
        assert call("abandon", marks=str(tmp_path))


class Peer:
    """The node's side of the socket, for failures that a real node does not show on demand."""

    def __init__(self, listener: socket.socket, endpoints: Endpoints, threads: ThreadPoolExecutor) -> None:
        self.listener, self.endpoints, self._threads = listener, endpoints, threads

    def ping(self, timeout_s: float = WAIT_S) -> Any:
        return self._threads.submit(self.endpoints.unary, _methods.PING, PING, timeout_s=timeout_s)

    def accept(self) -> tuple[socket.socket, dict[str, str]]:
        """The next connection, and the headers of its request."""
        stream, _ = self.listener.accept()
        stream.settimeout(WAIT_S)
        head_bytes, body_bytes = struct.unpack(">II", stream.recv(8))
        lines = stream.recv(head_bytes + body_bytes)[:head_bytes].decode().split("\n")
        return stream, dict(line.split(":", 1) for line in lines[1:])


@pytest.fixture
def peer(node: FakeNode) -> Iterator[Peer]:
    with (
        tempfile.TemporaryDirectory() as folder,
        socket.socket(socket.AF_UNIX) as listener,
        ThreadPoolExecutor(1) as threads,
    ):
        listener.bind(f"{folder}/s")
        listener.listen()
        listener.settimeout(WAIT_S)
        frames = FrameChannel(f"{folder}/s", 1 << 20)
        with contextlib.closing(Endpoints([f"unix:{node.socket}"], frames=frames)) as endpoints:
            yield Peer(listener, endpoints, threads)


def answer(text: str) -> bytes:
    return frame(b"", encode_message(pb.PingResponse(message=text), 1 << 20))


def test_a_broken_response_is_repeated_with_the_same_id(peer: Peer) -> None:
    response = peer.ping()
    stream, first = peer.accept()
    with stream:
        stream.sendall(answer("lost")[:-1])
    stream, second = peer.accept()
    with stream:
        stream.sendall(answer("x" * 500_000))
        assert response.result(WAIT_S).message == "x" * 500_000
    assert second[_methods.REQUEST_ID] == first[_methods.REQUEST_ID]
    assert (first.get(_methods.REPEAT), second[_methods.REPEAT]) == (None, "yes")


def test_a_late_request_is_cancelled_and_may_be_done(peer: Peer) -> None:
    response = peer.ping(timeout_s=0.3)
    stream, headers = peer.accept()
    with stream:
        assert 0 < int(headers["grpc-timeout"].removesuffix("m")) <= 300
        assert stream.recv(1) == b""
    error = response.exception(WAIT_S)
    assert isinstance(error, errors.Unknown)
    assert error.maybe_done


def test_closing_the_client_ends_its_request(peer: Peer) -> None:
    response = peer.ping()
    stream, _ = peer.accept()
    with stream:
        peer.endpoints.close()
        with pytest.raises(errors.Invalid, match="the client is closed"):
            response.result(WAIT_S)
        assert stream.recv(1) == b""


def test_a_connection_that_has_ended_meanwhile_costs_no_attempt(peer: Peer, node: FakeNode) -> None:
    response = peer.ping()
    stream, _ = peer.accept()
    with stream:
        stream.sendall(answer("framed"))
        assert response.result(WAIT_S).message == "framed"
    assert "hello" in peer.ping().result(WAIT_S).message


@pytest.mark.parametrize("has_file", [True, False])
def test_a_node_without_a_frame_socket_gets_http2(peer: Peer, has_file: bool) -> None:
    if not has_file:
        Path(peer.listener.getsockname()).unlink()
    peer.listener.close()
    assert "hello" in peer.ping().result(WAIT_S).message
