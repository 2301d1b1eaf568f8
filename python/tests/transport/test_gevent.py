"""Tests of programs that gevent has patched. A call that blocks their only thread would never end."""

from __future__ import annotations

import contextlib
import subprocess
import sys

import pytest

from snakepit._transport._http2.channel import CONNECTIONS_MAX
from tests.support.authority import Authority
from tests.support.fake_node import FakeNode
from tests.support.waiting import WAIT_S
from tests.transport.relay import Relay

pytestmark = pytest.mark.usefixtures("transport")
COUNT = CONNECTIONS_MAX + 24
START = """
from gevent import monkey
monkey.patch_all()
import sys, gevent, snakepit
client = snakepit.connect(sys.argv[1], timeout_s=600)
"""
MANY = f"""
calls = [gevent.spawn(client.call, "meet", n=n) for n in range({COUNT})]
assert [call.get().value for call in calls] == list(range({COUNT}))

session = client.create_session("s")
session.put("x", 1)
with session.watch("x") as updates:
    assert next(updates).value == 1
    with gevent.Timeout(0.1, False):
        next(updates)
        sys.exit("there was no update")
    writer = gevent.spawn_later(0.1, session.put, "x", 2)
    assert next(updates).value == 2
    writer.get()
"""
FULL = """
import socket
client.ping()
# On the loopback address, a socket has room for more than the window of the node.
for channel in client._endpoints._http2.values():
    channel._idle[0]._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
with gevent.Timeout(1, False):
    client.ping("x" * 8_000_000)
    sys.exit("the link is not slow")
"""
SILENT = """
import socket
from snakepit._proto.snakepit_bridge_pb2 import PingRequest
from snakepit._transport import _methods, _tool_frames
path = sys.argv[1].removeprefix("unix:") + ".frames"
listener = socket.create_server(path, family=socket.AF_UNIX)
channel = _tool_frames.FrameChannel(path, 1 << 20)
try:
    channel.call(_methods.PING, PingRequest(), 2 * _tool_frames._READ_TIMEOUT_S, (), 0)
    sys.exit("the request was not sent")
except _tool_frames.Failure as failure:
    assert failure.code().name == "DEADLINE_EXCEEDED"
"""


def run(program: str, endpoints: str) -> None:
    subprocess.run([sys.executable, "-c", START + program, endpoints], check=True, timeout=WAIT_S)


def test_many_calls_and_a_watch(node: FakeNode) -> None:
    def meet(_: str, n: int) -> int:
        assert node.bridge.state.changed.wait_for(lambda: len(node.bridge.requests) >= COUNT, WAIT_S)
        return n

    node.bridge.tools["meet"] = meet
    run(MANY, f"unix:{node.socket}")


def test_a_tools_request_to_a_frozen_node_times_out(node: FakeNode) -> None:
    run(SILENT, f"unix:{node.socket}")


def test_a_full_socket_lets_other_greenlets_run() -> None:
    authority = Authority()
    with (
        contextlib.closing(FakeNode(tls=authority.credentials())) as node,
        contextlib.closing(Relay(f"127.0.0.1:{node.port}", bytes_per_s=10_000)) as relay,
    ):
        run(FULL, f"snakepit://{relay.address}/?key={authority.key}")
