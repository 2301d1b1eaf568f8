"""Streams over our own HTTP/2 client, against a server of grpcio."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import math

import grpc
import grpc.aio
import hpack
import pytest

from snakepit import errors
from snakepit._proto.session_v1_pb2 import JobUpdate, StreamJobRequest
from snakepit._proto.snakepit_bridge_pb2 import ExecuteToolRequest, ToolChunk
from snakepit._transport import _aio_connections
from snakepit._transport._aio_endpoints import AsyncEndpoints
from snakepit._transport._http2.aio_stream import StreamCall
from snakepit._transport._http2.call import WINDOW_BYTES, Call
from snakepit._transport._http2.failure import Failure
from snakepit._transport._methods import EXECUTE_STREAMING_TOOL, LIST_TOOLS, STREAM_JOB
from tests.support.waiting import WAIT_S


@contextlib.asynccontextmanager
async def serving(handler, **options):
    """Yields a function that opens a stream of `handler`."""
    method = grpc.unary_stream_rpc_method_handler(handler, response_serializer=JobUpdate.SerializeToString)
    service, name = STREAM_JOB.path.strip("/").split("/")
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler(service, {name: method})])
    endpoints = AsyncEndpoints([f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"], **options)
    await server.start()

    def stream(timeout_s=WAIT_S):
        opened = endpoints.stream(STREAM_JOB, StreamJobRequest(), timeout_s=timeout_s)
        assert isinstance(opened._call, StreamCall)
        return opened

    try:
        async with asyncio.timeout(WAIT_S):
            yield stream
    finally:
        await endpoints.close()
        await server.stop(0)


@pytest.fixture(autouse=True)
def own_transport(monkeypatch):
    monkeypatch.delenv("SNAKEPIT_TRANSPORT", raising=False)


def test_a_reader_that_pauses_holds_up_only_its_own_stream():
    sizes = [1, 0, *[100_000] * 100, 2 * WINDOW_BYTES, 1]

    async def handler(_request, _context):
        for size in sizes:
            yield JobUpdate(offset="x" * size)

    async def main():
        async with serving(handler) as stream:
            paused = stream()
            await anext(paused)
            assert [len(update.offset) async for update in stream()] == sizes
            assert paused._call._sent[1].received_bytes <= 2 * WINDOW_BYTES
            assert [len(update.offset) async for update in paused] == sizes[1:]

    asyncio.run(main())


@pytest.mark.parametrize(("size", "error"), [(1, "no such job"), (2000, "limit of a message is 1000")])
def test_an_error_comes_after_the_earlier_responses(size, error):
    async def handler(_request, context):
        yield JobUpdate(offset="first")
        yield JobUpdate(offset="x" * size)
        await context.abort(grpc.StatusCode.NOT_FOUND, "no such job")

    async def main():
        async with serving(handler, message_bytes_max=1000) as stream:
            updates = stream()
            assert (await anext(updates)).offset == "first"
            with pytest.raises(errors.SnakepitError, match=error):
                [update async for update in updates]

    asyncio.run(main())


@pytest.mark.parametrize("how", ["close", "cancel", "forget"])
def test_the_server_notices_that_the_reader_has_left(how):
    async def main():
        left = asyncio.Event()

        async def handler(_request, context):
            context.add_done_callback(lambda _: left.set())
            yield JobUpdate()
            await asyncio.Event().wait()

        async with serving(handler) as stream:
            updates = stream(timeout_s=2 * WAIT_S)
            await anext(updates)
            if how == "forget":
                del updates
                gc.collect()
            else:
                reading = asyncio.ensure_future(anext(updates, "end"))
                await asyncio.sleep(0)
                if how == "close":
                    await updates.aclose()
                    assert await reading == "end"
                else:
                    reading.cancel()
            await left.wait()

    asyncio.run(main())


def test_readers_share_a_stream_and_let_other_tasks_run():
    async def handler(_request, _context):
        for number in range(200):
            yield JobUpdate(offset=str(number))

    async def read(updates):
        return [int(update.offset) async for update in updates]

    async def main():
        async with serving(handler) as stream:
            shared = stream()
            first, second = await asyncio.gather(read(shared), read(shared))
            assert sorted(first + second) == list(range(200))

            backlog = stream()
            await anext(backlog)
            while not backlog._call._sent[1].is_done:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0):
                    await read(backlog)

    asyncio.run(main())


def test_first_streams_share_one_lookup_and_survive_its_failure(monkeypatch):
    monkeypatch.setattr(_aio_connections, "_LOOKUP_TIMEOUT_S", WAIT_S)
    seen, may_answer = [], asyncio.Event()

    async def list_tools(_request, context):
        seen.append("lookup")
        await may_answer.wait()
        await context.abort(grpc.StatusCode.PERMISSION_DENIED, "no")

    async def tool(request, _context):
        seen.append(ExecuteToolRequest.FromString(request).tool_name)
        yield ToolChunk(data=b"1").SerializeToString()

    class Node(grpc.GenericRpcHandler):
        def service(self, details):
            if details.method == LIST_TOOLS.path:
                return grpc.unary_unary_rpc_method_handler(list_tools)
            return grpc.unary_stream_rpc_method_handler(tool)

    async def read(stream):
        return [chunk.data async for chunk in stream]

    async def main():
        server = grpc.aio.server(handlers=[Node()])
        endpoints = AsyncEndpoints([f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"])
        await server.start()

        def stream(name, timeout_s=WAIT_S):
            request = ExecuteToolRequest(tool_name=name)
            return endpoints.stream(EXECUTE_STREAMING_TOOL, request, timeout_s=timeout_s)

        try:
            closed = stream("closed")
            reading = asyncio.gather(read(stream("first")), read(closed))
            with pytest.raises(errors.SnakepitError, match=r"(?i)deadline|time"):
                await read(stream("late", 0.01))
            await closed.aclose()
            may_answer.set()
            assert await reading == [[b"1"], []]
            assert await read(stream("later")) == [b"1"]
            assert seen == ["lookup", "first", "later"]
        finally:
            await endpoints.close()
            await server.stop(0)

    asyncio.run(main())


def test_the_error_page_of_a_proxy_is_no_message():
    call = Call(b"", b"", math.inf)
    call.headers = hpack.Encoder().encode([hpack.NeverIndexedHeaderTuple(":status", "503")])
    with pytest.raises(Failure) as caught:
        call.take_message(bytearray(b"<html>"), JobUpdate, 1000)
    assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
