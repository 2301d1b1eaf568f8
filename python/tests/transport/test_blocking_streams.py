"""Blocking streams over our own HTTP/2 client, against a server of grpcio."""

from __future__ import annotations

import contextlib
import gc
import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest

from snakepit import errors
from snakepit._proto.session_v1_pb2 import JobUpdate, StreamJobRequest
from snakepit._transport._connections import Stream
from snakepit._transport._endpoints import Endpoints
from snakepit._transport._http2 import frames
from snakepit._transport._http2.call import WINDOW_BYTES
from snakepit._transport._http2.channel import CONNECTIONS_MAX
from snakepit._transport._http2.connection import Connection
from snakepit._transport._http2.link import Link
from snakepit._transport._http2.stream import StreamCall
from snakepit._transport._methods import STREAM_JOB
from tests.support.waiting import FOREVER_S, WAIT_S, wait_until

Handler = Callable[[bytes, grpc.ServicerContext], Iterator[JobUpdate]]


@contextlib.contextmanager
def serving(handler: Handler, *, ping_ms: int = 3_600_000, **options: Any) -> Iterator[Endpoints]:
    method = grpc.unary_stream_rpc_method_handler(handler, response_serializer=JobUpdate.SerializeToString)
    service, name = STREAM_JOB.path.strip("/").split("/")
    settings = [("grpc.keepalive_time_ms", ping_ms), ("grpc.http2.max_pings_without_data", 0)]
    handlers = [grpc.method_handlers_generic_handler(service, {name: method})]
    server = grpc.server(ThreadPoolExecutor(2 * CONNECTIONS_MAX), handlers, options=settings)
    endpoints = Endpoints([f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"], **options)
    server.start()
    try:
        yield endpoints
    finally:
        endpoints.close()
        server.stop(0)


def open_stream(endpoints: Endpoints, timeout_s: float = FOREVER_S) -> Stream[JobUpdate]:
    return endpoints.stream(STREAM_JOB, StreamJobRequest(), timeout_s=timeout_s)


class Endless:
    """A handler that sends one response, and another one after `go_on`. `left` is set when the call ends."""

    def __init__(self) -> None:
        self.go_on, self.left = threading.Event(), threading.Event()

    def __call__(self, _request: bytes, context: grpc.ServicerContext) -> Iterator[JobUpdate]:
        context.add_callback(self.left.set)
        context.add_callback(self.go_on.set)
        yield JobUpdate(offset="first")
        self.go_on.wait()
        yield JobUpdate(offset="second")


@pytest.fixture(autouse=True)
def own_transport(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("SNAKEPIT_TRANSPORT", raising=False)


def test_a_paused_reader_buffers_only_its_window_and_connections_are_reused() -> None:
    sizes = [1, 0, *[100_000] * 100, 2 * WINDOW_BYTES, 1]

    with serving(lambda *_: (JobUpdate(offset="x" * size) for size in sizes)) as endpoints:
        paused = open_stream(endpoints)
        next(paused)
        for _ in range(2):
            assert [len(update.offset) for update in open_stream(endpoints)] == sizes
        assert paused._call._call.received_bytes <= 2 * WINDOW_BYTES
        assert [len(update.offset) for update in paused] == sizes[1:]
        [channel] = endpoints._streams.values()
        wait_until(lambda: len(channel._idle) == 2)


def test_pings_are_answered_while_the_reader_is_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    kinds: list[int] = []
    on_control = Connection._on_control

    def record(connection: Connection, kind: int, flags: int, payload: bytes) -> None:
        kinds.append(kind)
        on_control(connection, kind, flags, payload)

    monkeypatch.setattr(Connection, "_on_control", record)
    with serving(handler := Endless(), ping_ms=10) as endpoints:
        updates = open_stream(endpoints)
        next(updates)
        kinds.clear()
        # The server only sends a ping once the previous one is answered.
        wait_until(lambda: kinds.count(frames.PING) >= 3)
        handler.go_on.set()
        assert [update.offset for update in updates] == ["second"]


@pytest.mark.parametrize(("size", "error"), [(1, "no such job"), (2000, "limit of a message is 1000")])
def test_an_error_comes_after_the_earlier_responses(size: int, error: str) -> None:
    def handler(_request: bytes, context: grpc.ServicerContext) -> Iterator[JobUpdate]:
        yield JobUpdate(offset="first")
        yield JobUpdate(offset="x" * size)
        context.abort(grpc.StatusCode.NOT_FOUND, "no such job")

    with serving(handler, message_bytes_max=1000) as endpoints:
        updates = open_stream(endpoints)
        assert next(updates).offset == "first"
        with pytest.raises(errors.SnakepitError, match=error):
            list(updates)


def test_waiting_for_the_headers_sends_the_request_and_loses_nothing() -> None:
    with serving(handler := Endless()) as endpoints:
        updates = open_stream(endpoints)
        updates.index(WAIT_S)
        assert updates._call._call.headers
        handler.go_on.set()
        assert [update.offset for update in updates] == ["first", "second"]


def test_an_error_instead_of_the_headers_is_raised_by_the_first_read() -> None:
    with serving(lambda _, context: context.abort(grpc.StatusCode.NOT_FOUND, "no such job")) as endpoints:
        updates = open_stream(endpoints)
        assert updates.index(WAIT_S) == 0
        with pytest.raises(errors.NotFound, match="no such job"):
            next(updates)


def test_a_silent_stream_times_out() -> None:
    with serving(Endless()) as endpoints, pytest.raises(errors.SnakepitError, match=r"(?i)deadline|time"):
        list(open_stream(endpoints, 0.1))


@pytest.mark.parametrize("how", ["close", "forget", "close during a read", "close the client"])
def test_the_server_notices_that_the_reader_has_left(how: str) -> None:
    with serving(handler := Endless()) as endpoints, ThreadPoolExecutor(1) as threads:
        updates = open_stream(endpoints)
        next(updates)
        [channel] = endpoints._streams.values()
        if how == "forget":
            del updates
            gc.collect()
        elif how == "close":
            updates.close()
            assert list(updates) == []
        elif how == "close during a read":
            reading = threads.submit(list, updates)
            wait_until(updates._call._lock.locked)
            updates.close()
            assert reading.result(WAIT_S) == []
        else:
            endpoints.close()
            with pytest.raises(errors.Unknown, match="closed"):
                next(updates)
        assert handler.left.wait(WAIT_S)
        wait_until(lambda: not channel._running and not channel._streams)


def test_ctrl_c_during_a_wait_leaves_the_stream_intact(monkeypatch: pytest.MonkeyPatch) -> None:
    with serving(handler := Endless()) as endpoints:
        updates = open_stream(endpoints)
        next(updates)
        with monkeypatch.context() as patch:
            patch.setattr(Link, "poll", lambda *_: signal.default_int_handler(signal.SIGINT, None))
            with pytest.raises(KeyboardInterrupt):
                next(updates)
        handler.go_on.set()
        assert [update.offset for update in updates] == ["second"]


def test_many_streams_need_few_connections() -> None:
    with serving(Endless()) as endpoints:
        streams = []
        for _ in range(CONNECTIONS_MAX + 2):
            streams.append(open_stream(endpoints))
            assert next(streams[-1]).offset == "first"
        assert sum(isinstance(stream._call, StreamCall) for stream in streams) == CONNECTIONS_MAX
