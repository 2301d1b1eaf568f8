"""Connections to nodes for asyncio. Each request is a single attempt; `_aio_endpoints` adds retries."""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import Callable, Sequence
from typing import Any, Final, Generic, Self

import grpc
import grpc.aio

from snakepit._proto.cluster_v1_pb2 import ListToolsRequest, ListToolsResponse
from snakepit._proto.snakepit_bridge_pb2 import ExecuteToolRequest
from snakepit._transport import _methods
from snakepit._transport._attempts import ATTEMPT_TIMEOUT_S, Attempts, request_headers
from snakepit._transport._base_endpoints import (
    BaseEndpoints,
    BaseStream,
    Pending,
    log_index,
    stub_of,
)
from snakepit._transport._channels import LARGE_BYTES, Tls, open_async_channel
from snakepit._transport._deferred_call import DeferredCall
from snakepit._transport._http2.aio_channel import AsyncChannel, call_in_loop
from snakepit._transport._http2.aio_stream import StreamCall
from snakepit._transport._http2.call import WINDOW_BYTES
from snakepit._transport._http2.dialer import can_dial
from snakepit._transport._http2.failure import Failure
from snakepit._transport._methods import A, Headers, Metadata, Method, Q
from snakepit.errors import Invalid, SnakepitError

# How long the first streams to a node wait to learn which tools are jobs. After that, they use grpcio.
_LOOKUP_TIMEOUT_S: Final = 1.0


class _Channels:
    """The channels of one event loop, and their methods. A channel belongs to the loop that opened it."""

    __slots__ = ("callables", "http2", "lookups", "opened", "streams")

    def __init__(self) -> None:
        self.http2: dict[str, AsyncChannel] = {}
        self.streams: dict[str, AsyncChannel] = {}
        # By node: the one request for its tools.
        self.lookups: dict[str, asyncio.Task[None]] = {}
        self.opened: dict[tuple[str, bool], grpc.aio.Channel] = {}
        self.callables: dict[tuple[str, str, bool], Callable[..., Any]] = {}


class AsyncConnections(BaseEndpoints):
    """Channels to nodes, opened on first use. Each event loop gets its own."""

    def __init__(self, targets: Sequence[str], tls: Tls | None = None, **options: Any) -> None:
        super().__init__(targets, tls, **options)
        self._channels: dict[asyncio.AbstractEventLoop, _Channels] = {}

    def stream(
        self,
        method: Method[Q, A],
        request: Q,
        *,
        timeout_s: float | None = None,
        metadata: Metadata = (),
        request_id: str = "",
    ) -> AsyncStream[A]:
        """Send a request to one node and return its responses. Does not retry a broken stream."""
        headers = self._headers(method, request, metadata, request_id)
        return self._open_stream(AsyncStream, method, request, timeout_s, headers)

    async def close(self) -> None:
        """Close all channels. Pending calls of the running loop fail with Unknown."""
        self._watchdog.close()
        self._closed = True
        own = self._channels.pop(asyncio.get_running_loop(), _Channels())
        # A channel can only be closed on its own loop. Those of other loops are garbage-collected.
        self._channels.clear()
        for http2 in (*own.http2.values(), *own.streams.values()):
            http2.close()
        for channel in own.opened.values():
            await channel.close()

    async def _send(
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
        channels = self._channels.get(asyncio.get_running_loop()) or self._add_loop()
        channel = channels.http2.get(target)
        if channel is None and not self._wants_grpcio and can_dial(target):
            channel = AsyncChannel(target, self._tls, self._message_bytes_max, self._histories)
            channels.http2[target] = channel
        headers += self._histories.headers
        wait = None if channel is None or is_patient else self._watchdog.begin(target, channel.abandon)
        try:
            if channel is not None:
                return await channel.call(
                    method, request, timeout_s, headers, last_deadline=last_deadline, is_patient=is_patient
                )
            is_patient = is_patient and request.ByteSize() >= LARGE_BYTES
            call = self._callable(target, method, is_patient=is_patient)(
                request, timeout=timeout_s, metadata=headers
            )
            response: A = await call
        except grpc.RpcError as error:
            self._histories.read_error(error)
            raise
        finally:
            self._watchdog.end(wait)
        self._histories.read(await call.initial_metadata())
        return response

    async def _send_each(self, target: str, requests: Sequence[Pending]) -> list[Any]:
        """One attempt of each request. Returns their responses and grpc.RpcErrors."""

        async def send(
            method: Method[Q, A], request: Q, headers: Headers, attempts: Attempts
        ) -> A | grpc.RpcError:
            try:
                return await self._send(
                    target,
                    method,
                    request,
                    attempts.timeout_s(),
                    attempts.metadata(headers),
                    last_deadline=attempts.deadline,
                    is_patient=attempts.is_patient,
                )
            except grpc.RpcError as error:
                return error

        return list(await asyncio.gather(*(send(*each) for each in requests)))

    def _streamer(self, target: str, method: Method[Q, A], request: Q) -> Callable[..., Any]:
        """Jobs use `_http2`, which is faster, but can't answer pings while the program blocks its loop.

        The node then closes the connection. Only the stream of a job can always continue after that.
        """
        may_be_job = isinstance(request, ExecuteToolRequest) or method.path == _methods.STREAM_JOB.path
        if not may_be_job or request.ByteSize() >= LARGE_BYTES or self._wants_grpcio or not can_dial(target):
            return super()._streamer(target, method, request)
        channels = self._channels.get(asyncio.get_running_loop()) or self._add_loop()
        if (channel := channels.streams.get(target)) is None:
            channel = AsyncChannel(target, self._tls, self._message_bytes_max, self._histories, WINDOW_BYTES)
            channels.streams[target] = channel
        if not isinstance(request, ExecuteToolRequest) or request.tool_name in self._job_tools:
            return functools.partial(StreamCall, channel, method)
        if (lookup := channels.lookups.get(target)) is None:
            lookup = channels.lookups[target] = asyncio.create_task(self._find_job_tools(channel))
        if lookup.done():
            return super()._streamer(target, method, request)
        return functools.partial(DeferredCall, lookup, lambda: self._streamer(target, method, request))

    async def _find_job_tools(self, channel: AsyncChannel) -> None:
        """Ask a node for its tools, on the connection that their streams will use.

        A failure only costs speed, because the first response of a stream also tells whether it is a job.
        """
        headers = request_headers(_methods.LIST_TOOLS, self._metadata) + self._histories.headers
        call = StreamCall(channel, _methods.LIST_TOOLS, ListToolsRequest(), _LOOKUP_TIMEOUT_S, headers)
        with contextlib.suppress(SnakepitError):
            async for page in AsyncStream[ListToolsResponse](call, lambda: None, self._histories):
                for tool in page.tools:
                    if (rules := tool.spec.durable).serial or rules.rate_runs or rules.running_max:
                        self._job_tools.add(tool.spec.name)

    def _callable(
        self, target: str, method: Method[Q, A], *, streamed: bool = False, is_patient: bool = False
    ) -> Callable[..., Any]:
        channels = self._channels.get(asyncio.get_running_loop()) or self._add_loop()
        cached = channels.callables.get((target, method.path, is_patient))
        if cached is not None:
            return cached
        channel = channels.opened.get((target, is_patient))
        if channel is None:
            channel = open_async_channel(
                target, self._tls, message_bytes_max=self._message_bytes_max, is_patient=is_patient
            )
            channels.opened[target, is_patient] = channel
        call: Callable[..., Any] = stub_of(channel, method, streamed=streamed)
        channels.callables[target, method.path, is_patient] = call
        return call

    def _add_loop(self) -> _Channels:
        """Register the running loop, and forget closed ones. Each `asyncio.run` creates a new loop."""
        if self._closed:
            raise Invalid("the client is closed")
        for loop in [loop for loop in list(self._channels) if loop.is_closed()]:
            self._channels.pop(loop, None)
        channels = self._channels[asyncio.get_running_loop()] = _Channels()
        return channels


class AsyncStream(BaseStream, Generic[A]):
    """The responses of one node, as they arrive. `aclose` cancels the call."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> A:
        wait = self._begin_wait(
            functools.partial(call_in_loop, asyncio.get_running_loop(), self._call.cancel)
        )
        try:
            response = await self._call.read()
        except grpc.RpcError as error:
            raise self._end(error) from error
        except asyncio.CancelledError:
            # gRPC also raises CancelledError if the call or its channel was cancelled, and not the task.
            if _task_is_cancelled():
                raise
            cancelled = Failure(
                grpc.StatusCode.CANCELLED,
                "the node did not respond, the client was closed, or an earlier read was cancelled",
            )
            raise self._end(cancelled) from cancelled
        finally:
            self._end_wait(wait)
        if not self._has_headers and self._histories is not None:
            self._has_headers = True
            # They have arrived before the response, so a cancellation cannot lose it here.
            self._histories.read(await self._call.initial_metadata())
            if response is not grpc.aio.EOF:
                self._note_first(response)
        if response is grpc.aio.EOF:
            raise StopAsyncIteration
        message: A = response
        return message

    async def index(self, timeout_s: float = ATTEMPT_TIMEOUT_S) -> int:
        """The log index at which the stream begins; 0 if the node does not send it or does not answer.

        After `timeout_s` without an answer the call is cancelled, and the next read raises Unknown.
        """
        try:
            headers = await asyncio.wait_for(self._call.initial_metadata(), timeout_s)
        except TimeoutError:
            self._call.cancel()
            return 0
        except grpc.RpcError:
            return 0
        if self._histories is not None:
            self._histories.read(headers)
        return log_index(headers)

    async def aclose(self) -> None:
        """Cancel the call."""
        self._closed = True
        self._call.cancel()

    def _end(self, error: grpc.RpcError) -> Exception:
        return StopAsyncIteration() if self._closed else self._failure(error)


def _task_is_cancelled() -> bool:
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
