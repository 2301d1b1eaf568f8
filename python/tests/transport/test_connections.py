"""Tests of both clients with proxies that answer instead of a node, slow links and frozen nodes."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import snakepit
from snakepit import errors
from snakepit._transport import _attempts, _channels
from tests.support import surfaces
from tests.support.fake_node import FakeNode
from tests.support.waiting import WAIT_S
from tests.transport.http2_server import Http2Server

Connect = Callable[[Http2Server], Any]
pytestmark = pytest.mark.usefixtures("transport")


@pytest.fixture(params=["sync", "async"])
def connect(request: pytest.FixtureRequest) -> Iterator[Connect]:
    with contextlib.ExitStack() as stack:

        def connect(server: Http2Server) -> Any:
            stack.callback(server.close)
            client = contextlib.contextmanager(surfaces.connect)(
                request.param, server.target, timeout_s=WAIT_S
            )
            return stack.enter_context(client)

        yield connect


def test_tool_runs_once_if_a_proxy_reports_an_error(connect: Connect) -> None:
    server = Http2Server()
    with pytest.raises(errors.Unavailable, match="502") as caught:
        connect(server).call("pay")
    assert (server.calls_of("pay"), caught.value.maybe_done) == (1, True)


def test_idempotent_tool_is_called_again(connect: Connect) -> None:
    # No client repeats a request after the status 403.
    server = Http2Server(later=403)
    with pytest.raises(errors.Denied):
        connect(server).call("read", idempotent=True)
    assert server.requests == 2


def test_slow_link_needs_one_connection(connect: Connect) -> None:
    server = Http2Server(delay_s=0.5)
    with pytest.raises(errors.Unavailable, match="502"):
        connect(server).call("pay")
    assert (server.connections, server.calls_of("pay")) == (1, 1)


def test_frozen_node_is_noticed_before_the_time_limit(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_channels, "KEEPALIVE_MS", 100)
    monkeypatch.setattr(_channels, "KEEPALIVE_TIMEOUT_MS", 100)
    # After its time limit, the call would raise Unknown.
    for timeout_s in (WAIT_S, math.inf):
        with pytest.raises(errors.Unavailable) as caught:
            connect(Http2Server(frozen=True)).call("pay", timeout_s=timeout_s)
        assert caught.value.maybe_done


def test_names_are_looked_up_again_within_an_attempt() -> None:
    # gRPC waits 30 s by default, so a client would not find a node that has moved.
    options = dict(_channels._options(None, 1, 1.0))
    assert options["grpc.dns_min_time_between_resolutions_ms"] < 1000 * _attempts.ATTEMPT_TIMEOUT_S


def test_async_client_can_be_used_in_several_event_loops(node: FakeNode) -> None:
    client = snakepit.connect_async(f"unix:{node.socket}")

    async def close() -> None:
        await client.close()
        await client.ping("x")

    assert [asyncio.run(client.ping(text)) for text in "abc"] == ["a", "b", "c"]
    with pytest.raises(errors.Invalid, match="the client is closed"):
        asyncio.run(close())
