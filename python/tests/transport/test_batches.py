"""Independent requests that are sent together, against servers of grpcio."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest

from snakepit import errors
from snakepit._client._concurrent import CONCURRENT_MAX, concurrently
from snakepit._client._ops import tools
from snakepit._client._scope import Steps
from snakepit._client._sender import AsyncSender, Sender
from snakepit._proto.snakepit_bridge_pb2 import PingRequest, PingResponse
from snakepit._transport import _methods
from snakepit._transport._aio_endpoints import AsyncEndpoints
from snakepit._transport._endpoints import Endpoints
from tests.support.waiting import WAIT_S

TEXTS = [str(number) for number in range(CONCURRENT_MAX)]


@pytest.fixture(autouse=True)
def own_transport(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("SNAKEPIT_TRANSPORT", raising=False)


@contextlib.contextmanager
def serving(check: Callable[[str, grpc.ServicerContext], object]) -> Iterator[str]:
    """Yields the address of a server that calls `check` before it echoes one of `TEXTS`."""

    def ping(request: bytes, context: grpc.ServicerContext) -> bytes:
        if text := PingRequest.FromString(request).message:
            check(text, context)
        return PingResponse(message=text).SerializeToString()

    methods = {"Ping": grpc.unary_unary_rpc_method_handler(ping)}
    handlers = [grpc.method_handlers_generic_handler(_methods.BRIDGE, methods)]
    server = grpc.server(ThreadPoolExecutor(CONCURRENT_MAX), handlers)
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        yield f"127.0.0.1:{port}"
    finally:
        server.stop(0)


def ping_all(targets: list[str], *, is_async: bool) -> list[Any]:
    def ping(text: str) -> Steps[Any]:
        try:
            return (yield tools.ping(text))
        except errors.SnakepitError as error:
            return type(error)

    def steps() -> Steps[list[Any]]:
        yield tools.ping("")
        return (yield from concurrently(map(ping, TEXTS)))

    async def main() -> list[Any]:
        endpoints = AsyncEndpoints(targets)
        try:
            return await AsyncSender(endpoints, WAIT_S).run(steps())
        finally:
            await endpoints.close()

    if is_async:
        return asyncio.run(main())
    with contextlib.closing(Endpoints(targets)) as endpoints:
        return Sender(endpoints, WAIT_S).run(steps())


@pytest.mark.parametrize("is_async", [False, True])
def test_all_requests_are_in_flight_at_once_and_fail_individually(is_async: bool) -> None:
    arrived: set[str] = set()
    complete = threading.Event()

    def check(text: str, context: grpc.ServicerContext) -> None:
        arrived.add(text)
        if len(arrived) == len(TEXTS):
            complete.set()
        assert complete.wait(WAIT_S)
        if text == "0":
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, "no")

    with serving(check) as target:
        assert ping_all([target], is_async=is_async) == [errors.Invalid, *TEXTS[1:]]


@pytest.mark.parametrize("is_async", [False, True])
def test_failed_requests_move_to_the_next_node_with_their_ids(is_async: bool) -> None:
    failed: dict[str, object] = {}
    repeated: dict[str, object] = {}

    def fail_some(text: str, context: grpc.ServicerContext) -> None:
        if int(text) % 2:
            failed[text] = dict(context.invocation_metadata())[_methods.REQUEST_ID]
            context.abort(grpc.StatusCode.UNAVAILABLE, "down")

    def note(text: str, context: grpc.ServicerContext) -> None:
        headers = dict(context.invocation_metadata())
        assert _methods.REPEAT in headers
        repeated[text] = headers[_methods.REQUEST_ID]

    with serving(fail_some) as first, serving(note) as second:
        assert ping_all([first, second], is_async=is_async) == TEXTS
    assert failed.items() <= repeated.items()
    assert len(set(failed.values())) == len(failed) > 0
