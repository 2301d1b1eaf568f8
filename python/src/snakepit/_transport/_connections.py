"""Blocking connections to nodes. Each request is a single attempt; `_endpoints` adds retries."""

from __future__ import annotations

import functools
import importlib
import sys
import threading
from collections.abc import Callable, Sequence
from typing import Any, Generic, Self

import grpc

from snakepit._proto.cluster_v1_pb2 import ReadEventsRequest
from snakepit._transport._attempts import ATTEMPT_TIMEOUT_S
from snakepit._transport._base_endpoints import (
    BaseEndpoints,
    BaseStream,
    Pending,
    log_index,
    stub_of,
)
from snakepit._transport._channels import LARGE_BYTES, Tls, open_channel
from snakepit._transport._http2.call import WINDOW_BYTES
from snakepit._transport._http2.channel import Channel
from snakepit._transport._http2.dialer import can_dial
from snakepit._transport._http2.failure import Failure, NotBegun
from snakepit._transport._http2.stream import StreamCall
from snakepit._transport._methods import STREAM_JOB, A, Headers, Metadata, Method, Q
from snakepit._transport._tool_frames import FrameChannel
from snakepit.errors import Invalid


class Connections(BaseEndpoints):
    """Channels to nodes, opened at first use and closed by `close`. Safe to share between threads.

    In a worker, `frames` carries the small calls.
    """

    def __init__(
        self,
        targets: Sequence[str],
        tls: Tls | None = None,
        *,
        frames: FrameChannel | None = None,
        **options: Any,
    ) -> None:
        super().__init__(targets, tls, **options)
        self._frames = None if self._wants_grpcio else frames
        self._http2: dict[str, Channel] = {}
        self._streams: dict[str, Channel] = {}
        self._channels: dict[tuple[str, bool], grpc.Channel] = {}
        self._callables: dict[tuple[str, str, bool], Callable[..., Any]] = {}

    @property
    def frames(self) -> FrameChannel | None:
        """The channel for small calls, if they use one."""
        return self._frames

    @property
    def may_overlap(self) -> bool:
        """Only `_http2` sends several calls from one thread."""
        return super().may_overlap and not self._wants_grpcio and all(map(can_dial, self._targets))

    def stream(
        self,
        method: Method[Q, A],
        request: Q,
        *,
        timeout_s: float | None = None,
        metadata: Metadata = (),
        request_id: str = "",
    ) -> Stream[A]:
        """Send a request to one node and return its responses. A broken stream is an error, without a retry.

        The next request then fails over to another node. `timeout_s` may be infinite, but `Stream.index`
        still limits the wait for the headers.
        """
        headers = self._headers(method, request, metadata, request_id)
        return self._open_stream(Stream, method, request, timeout_s, headers)

    def close(self) -> None:
        """Close all channels. Pending calls fail with Unknown."""
        self._watchdog.close()
        with self._lock:
            self._closed = True
            channels: list[Channel | grpc.Channel] = [
                *self._http2.values(),
                *self._streams.values(),
                *self._channels.values(),
            ]
            self._http2.clear()
            self._streams.clear()
            self._channels.clear()
            self._callables.clear()
        if self._frames is not None:
            self._frames.close()
        for channel in channels:
            channel.close()

    def _send(
        self,
        target: str,
        method: Method[Q, A],
        request: Q,
        timeout_s: float | None,
        headers: Headers,
        *,
        last_deadline: float = 0.0,
        is_patient: bool = False,
    ) -> A:
        """One attempt. Raises grpc.RpcError."""
        if self._frames is not None:
            framed = self._frames.call(method, request, timeout_s, headers, last_deadline)
            if framed is not None:
                return framed
        channel = self._http2.get(target) or self._open_http2(target, self._http2)
        headers += self._histories.headers
        wait = None if channel is None or is_patient else self._watchdog.begin(target, channel.abandon)
        response: A
        try:
            # grpcio can send the calls of any number of threads on one connection.
            if channel is not None and not channel.is_full:
                return channel.call(
                    method, request, timeout_s, headers, last_deadline=last_deadline, is_patient=is_patient
                )
            is_patient = is_patient and request.ByteSize() >= LARGE_BYTES
            response, call = self._callable(target, method, is_patient=is_patient)(
                request, timeout=timeout_s, metadata=headers
            )
        except grpc.RpcError as error:
            self._histories.read_error(error)
            raise
        finally:
            self._watchdog.end(wait)
        self._histories.read(call.initial_metadata())
        return response

    def _send_each(self, target: str, requests: Sequence[Pending]) -> list[Any]:
        """One attempt of each request, on one connection. Returns their responses and grpc.RpcErrors."""
        channel = self._http2.get(target) or self._open_http2(target, self._http2)
        if channel is None:
            return [NotBegun(f"{target} is not a valid address")] * len(requests)
        is_patient = any(each.attempts.is_patient for each in requests)
        wait = None if is_patient else self._watchdog.begin(target, channel.abandon)
        try:
            calls = [
                channel.prepare(
                    method,
                    request,
                    attempts.timeout_s(),
                    attempts.metadata(headers) + self._histories.headers,
                    last_deadline=attempts.deadline,
                    is_patient=is_patient,
                )
                for method, request, headers, attempts in requests
            ]
            channel.run(calls)
        except Failure as error:
            # Nothing was sent.
            return [error] * len(requests)
        finally:
            self._watchdog.end(wait)
        outcomes = []
        for call, each in zip(calls, requests, strict=True):
            try:
                outcomes.append(channel.response(call, each.method))
            except Failure as error:
                self._histories.read_error(error)
                outcomes.append(error)
        return outcomes

    def _streamer(self, target: str, method: Method[Q, A], request: Q) -> Callable[..., Any]:
        """Jobs and log queries use `_http2`, because grpcio hands each response to another thread.

        While the program holds the GIL, nothing answers the node's pings. Only these streams always resume.
        """
        reads_log = isinstance(request, ReadEventsRequest) and not request.follow
        if reads_log or method.path == STREAM_JOB.path:
            channel = self._streams.get(target) or self._open_http2(target, self._streams, WINDOW_BYTES)
            if channel is not None and not channel.is_full:
                return functools.partial(StreamCall, channel, method)
        return super()._streamer(target, method, request)

    def _open_http2(self, target: str, channels: dict[str, Channel], window_bytes: int = 0) -> Channel | None:
        if self._wants_grpcio or not can_dial(target):
            return None
        with self._lock:
            if self._closed:
                raise Invalid("the client is closed")
            channel = Channel(target, self._tls, self._message_bytes_max, self._histories, window_bytes)
            return channels.setdefault(target, channel)

    def _callable(
        self, target: str, method: Method[Q, A], *, streamed: bool = False, is_patient: bool = False
    ) -> Callable[..., Any]:
        cached = self._callables.get((target, method.path, is_patient))
        if cached is not None:
            return cached
        with self._lock:
            if self._closed:
                raise Invalid("the client is closed")
            is_gevent = _prepare_gevent()
            channel = self._channels.get((target, is_patient))
            if channel is None:
                channel = open_channel(
                    target, self._tls, message_bytes_max=self._message_bytes_max, is_patient=is_patient
                )
                self._channels[target, is_patient] = channel
            stub = stub_of(channel, method, streamed=streamed)
            call: Callable[..., Any] = stub
            if not streamed:
                call = functools.partial(_gevent_with_call, stub) if is_gevent else stub.with_call
            self._callables[target, method.path, is_patient] = call
            return call


class Stream(BaseStream, Generic[A]):
    """The responses of one node, as they arrive. `close` cancels the call, from any thread."""

    __slots__ = ()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> A:
        wait = self._begin_wait(self._call.cancel)
        try:
            response = self._read()
        except grpc.RpcError as error:
            if self._closed:
                raise StopIteration from None
            raise self._failure(error) from error
        except StopIteration:
            self._read_headers()
            raise
        finally:
            self._end_wait(wait)
        if not self._has_headers:
            self._read_headers()
            self._note_first(response)
        return response

    def index(self, timeout_s: float = ATTEMPT_TIMEOUT_S) -> int:
        """The log index at which the stream begins; 0 if the node does not send it or does not answer.

        After `timeout_s` without an answer the call is cancelled, and `next` raises Unknown.
        """
        timer = threading.Timer(timeout_s, self._call.cancel)
        timer.daemon = True
        timer.start()
        try:
            self._read_headers()
            return log_index(self._call.initial_metadata())
        finally:
            timer.cancel()

    def close(self) -> None:
        """Cancel the call."""
        self._closed = True
        self._call.cancel()

    def _read(self) -> A:
        response: A
        try:
            response = next(self._call)
        except ValueError:
            # Ctrl-C or a timeout of gevent has interrupted an earlier read, and grpcio allows no second one.
            # This ends the stream like a broken connection, so that its reader can resume it.
            self._call.cancel()
            response = next(self._call)
        return response

    def _read_headers(self) -> None:
        self._has_headers = True
        if self._histories is not None:
            self._histories.read(self._call.initial_metadata())

    def __del__(self) -> None:
        self._call.cancel()


def _prepare_gevent() -> bool:
    """If gevent is active, stop grpcio from blocking all greenlets, and return True.

    Call this before opening a blocking grpcio channel.
    """
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None or not monkey.is_module_patched("threading"):
        return False
    _let_grpcio_yield()
    return True


@functools.cache
def _let_grpcio_yield() -> None:
    importlib.import_module("grpc.experimental.gevent").init_gevent()


def _gevent_with_call(stub: Any, request: Any, **options: Any) -> tuple[Any, Any]:
    """Replaces `stub.with_call`, which would occupy one of gevent's ten OS threads. Futures share one."""
    call = stub.future(request, **options)
    try:
        return call.result(), call
    finally:
        # The greenlet may have been killed.
        call.cancel()
