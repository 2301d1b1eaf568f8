"""A stop interrupts awaitables, functions and context managers. test_turns.py has streams, in real jobs."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import threading
import time
from collections.abc import AsyncIterator, Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from snakepit import durable, testing, until_stopped
from snakepit._running import StopRequest, current
from snakepit._tools._interruptible import InterruptibleReader
from tests.support.waiting import WAIT_S, wait_until


@pytest.fixture
def stop() -> Iterator[StopRequest]:
    request = StopRequest()
    job: Any = SimpleNamespace(stop_request=request)
    token = current.set(job)
    yield request
    current.reset(token)


class Model:
    """A streaming client that hangs at one point, and is stopped there."""

    def __init__(self, stop: StopRequest, hangs_at: str) -> None:
        self.stop, self.hangs_at = stop, hangs_at
        self.is_open = False
        self.released = threading.Event()

    def reach(self, point: str) -> str:
        if point == self.hangs_at:
            self.stop.set()
            self.released.wait(WAIT_S)
        return point

    async def reach_async(self, point: str) -> str:
        if point == self.hangs_at:
            self.stop.set()
            await asyncio.Event().wait()
        return point

    def __iter__(self) -> Iterator[str]:
        return map(self.reach, "ab")

    async def text(self) -> AsyncIterator[str]:
        for token in "ab":
            yield await self.reach_async(token)

    @contextlib.contextmanager
    def stream(self) -> Iterator[Model]:
        self.reach("headers")
        self.is_open = True
        try:
            yield self
        finally:
            self.is_open = False

    @contextlib.asynccontextmanager
    async def stream_async(self) -> AsyncIterator[Model]:
        await self.reach_async("headers")
        self.is_open = True
        try:
            yield self
        finally:
            self.is_open = False


POINTS = pytest.mark.parametrize(
    ("hangs_at", "expected"), [("headers", ""), ("b", "a"), ("!", "ab"), ("nowhere", "ab!")]
)


@POINTS
def test_an_async_context_manager(stop: StopRequest, hangs_at: str, expected: str) -> None:
    model = Model(stop, hangs_at)

    async def tokens() -> AsyncIterator[str]:
        async with until_stopped(model.stream_async()) as stream:
            async for token in stream.text():
                yield token
            yield await stream.reach_async("!")

    async def read() -> str:
        return "".join([token async for token in tokens()])

    assert asyncio.run(read()) == expected
    assert not model.is_open


@POINTS
def test_a_sync_context_manager(stop: StopRequest, hangs_at: str, expected: str) -> None:
    model, text = Model(stop, hangs_at), ""
    with until_stopped(model.stream()) as stream:
        for token in stream:
            text += token
        text += stream.reach("!")
    assert text == expected
    model.released.set()
    wait_until(lambda: not model.is_open)


def test_an_error_leaves_the_context_manager(stop: StopRequest) -> None:
    model = Model(stop, "nowhere")
    with pytest.raises(KeyError), until_stopped(model.stream()):
        raise KeyError
    assert not model.is_open


def test_awaitables(stop: StopRequest) -> None:
    model = Model(stop, "b")

    async def main() -> list[str | None]:
        return [await until_stopped(model.reach_async(point)) for point in "abc"]

    assert asyncio.run(main()) == ["a", None, None]
    assert stop.cuts


def test_functions(stop: StopRequest) -> None:
    model = Model(stop, "b")
    assert until_stopped(lambda: model.reach("a")) == "a"
    assert until_stopped(lambda: model.reach("b")) is None
    model.released.set()


def test_a_tool_that_returns_a_request_streams_its_items() -> None:
    async def request() -> AsyncIterator[str]:
        return Model(StopRequest(), "nowhere").text()

    @durable
    def relay() -> AsyncIterator[str]:
        return until_stopped(request())

    with testing.connect([relay]) as client:
        assert client.submit("relay").result() == "b"


def test_a_read_on_the_main_thread_ends_even_if_it_misses_a_signal(monkeypatch: pytest.MonkeyPatch) -> None:
    request, send = StopRequest(), signal.pthread_kill
    # This has the effect of a signal that arrives just before the read's system call.
    monkeypatch.setattr(signal, "pthread_kill", lambda *_: monkeypatch.setattr(signal, "pthread_kill", send))

    def items() -> Iterator[bool]:
        request.set()
        time.sleep(WAIT_S)
        yield True

    assert list(InterruptibleReader(request, None).read(items())) == []
