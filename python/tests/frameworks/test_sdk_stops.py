"""A stop interrupts the context managers of the real SDKs, before the headers and between tokens."""

from __future__ import annotations

import asyncio
import json
import socket
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import anthropic
import httpx2
import pytest
from pydantic_ai import Agent
from pydantic_ai.models.function import FunctionModel

from snakepit import durable, set_result, testing, until_stopped
from tests.support.waiting import WAIT_S

EVENTS = [
    {"type": "message_start", "message": {"role": "assistant", "content": [], "usage": {}}},
    {"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}},
    {"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": "Hi"}},
]


@pytest.mark.parametrize("text", ["", "Hi"])
@pytest.mark.parametrize("tool", ["claude", "pydantic"])
def test_a_stop_keeps_the_text_so_far(tool: str, text: str) -> None:
    async def stop_and_hang() -> None:
        await asyncio.to_thread(job.stop)
        await asyncio.Event().wait()

    async def body() -> AsyncIterator[bytes]:
        for event in EVENTS:
            yield f"event: {event['type']}\ndata: {json.dumps(event)}\n\n".encode()
        await stop_and_hang()

    async def respond(_: httpx2.Request) -> httpx2.Response:
        if not text:
            await stop_and_hang()
        return httpx2.Response(200, content=body())

    @durable
    async def claude() -> AsyncIterator[str]:
        http = httpx2.AsyncClient(transport=httpx2.MockTransport(respond))
        messages = anthropic.AsyncAnthropic(api_key="none", http_client=http).messages
        set_result("")
        async with until_stopped(messages.stream(model="m", max_tokens=1, messages=[])) as stream:
            async for token in stream.text_stream:
                set_result(token)
                yield token
            await stream.get_final_message()

    async def tokens(*_: Any) -> AsyncIterator[str]:
        if text:
            yield text
        await stop_and_hang()

    @durable
    async def pydantic() -> str:
        async with until_stopped(Agent(FunctionModel(stream_function=tokens)).run_stream("Go")) as run:
            return "".join([token async for token in run.stream_text(delta=True, debounce_by=None)])
        return ""

    with testing.connect([claude, pydantic]) as client:
        job = client.submit(tool)
        assert (job.result(), job.status().stopped) == (text, True)


@pytest.mark.parametrize("is_early", [False, True])
@pytest.mark.parametrize("style", ["stream", "generator", "manager", "request"])
def test_a_stop_hangs_up_on_a_silent_provider_in_a_sync_tool(style: str, is_early: bool) -> None:
    options: dict[str, Any] = {"model": "m", "max_tokens": 1, "messages": []}
    # Otherwise the garbage collector could close them.
    streams: list[Any] = []

    def request() -> Any:
        streams.append(provider.messages.create(stream=True, **options))
        return streams[-1]

    def generator() -> Iterator[Any]:
        yield from request()

    def read(events: Any) -> None:
        for event in events:
            if event.type == "message_start":
                threads.submit(job.stop)

    @durable
    def ask() -> None:
        if style == "manager":
            with until_stopped(provider.messages.stream(**options)) as stream:
                read(stream)
        elif style == "request":
            read(until_stopped(until_stopped(request) or ()))
        else:
            read(until_stopped(request() if style == "stream" else generator()))

    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        anthropic.Anthropic(
            api_key="none", base_url=f"http://127.0.0.1:{server.getsockname()[1]}"
        ) as provider,
        testing.connect([ask]) as client,
        ThreadPoolExecutor() as threads,
    ):
        job = client.submit("ask")
        result = threads.submit(job.result)
        server.settimeout(WAIT_S)
        with server.accept()[0] as connection:
            connection.settimeout(WAIT_S)
            connection.recv(1)
            if is_early:
                job.stop()
            first = "" if is_early else f"event: message_start\ndata: {json.dumps(EVENTS[0])}\n\n"
            connection.sendall(f"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\r\n{first}".encode())
            while connection.recv(1 << 16):
                pass
        result.result()
