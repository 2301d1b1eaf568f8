"""Connections to nodes with retries, for asyncio. `_attempts` makes all decisions."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Callable, Sequence
from typing import Any, Generic, Self

import grpc
import grpc.aio

from snakepit._proto import cluster_v1_pb2 as cluster
from snakepit._running import current
from snakepit._transport import _attempts, _methods, _status
from snakepit._transport._absence import DefaultTargets, absence_of
from snakepit._transport._attempts import ATTEMPT_TIMEOUT_S, Attempts
from snakepit._transport._channels import (
    LARGE_BYTES,
    MESSAGE_BYTES_MAX,
    Tls,
    open_async_channel,
    token_header,
    wants_grpcio,
)
from snakepit._transport._endpoints import NO_ENDPOINTS, log_index
from snakepit._transport._histories import Histories
from snakepit._transport._http2.aio_channel import AsyncChannel
from snakepit._transport._http2.dialer import can_dial
from snakepit._transport._methods import A, Headers, Metadata, Method, Q
from snakepit._transport._nodes import ASK_TIMEOUT_S, Nodes, may_follow
from snakepit.errors import Invalid, SnakepitError


class _Channels:
    """The channels of one event loop, and their methods. A channel belongs to the loop that opened it."""

    __slots__ = ("callables", "http2", "opened")

    def __init__(self) -> None:
        self.http2: dict[str, AsyncChannel] = {}
        self.opened: dict[tuple[str, bool], grpc.aio.Channel] = {}
        self.callables: dict[tuple[str, str, bool], Callable[..., Any]] = {}


class AsyncEndpoints:
    """`Endpoints` for asyncio, for any event loop. `close` closes the channels to the nodes."""

    def __init__(
        self,
        targets: Sequence[str],
        tls: Tls | None = None,
        *,
        metadata: Metadata = (),
        timeout_s: float | None = None,
        message_bytes_max: int = MESSAGE_BYTES_MAX,
        spread: bool = False,
        finds_nodes: bool = False,
    ) -> None:
        if not targets:
            raise Invalid("no endpoints", hint=NO_ENDPOINTS)
        self._nodes = Nodes(targets, finds_nodes=finds_nodes and may_follow(targets, tls))
        self._targets = self._nodes.targets
        # Only clients find nodes. The transaction of a tool does not know what its own client does.
        self._is_of_client = finds_nodes
        self._is_named = not isinstance(targets, DefaultTargets)
        self._tls = tls
        self._metadata = (*token_header(tls), *metadata)
        self._histories = Histories()
        self._timeout_s = timeout_s
        self._message_bytes_max = message_bytes_max
        self._spread = spread
        self._wants_grpcio = wants_grpcio()
        self._channels: dict[asyncio.AbstractEventLoop, _Channels] = {}
        self._first = 0
        self._closed = False
        # Whether a node has ever answered a request.
        self._has_answered = False

    async def unary(
        self,
        method: Method[Q, A],
        request: Q,
        *,
        timeout_s: float | None = None,
        metadata: Metadata = (),
        request_id: str = "",
    ) -> A:
        """Send a request until a node answers or `timeout_s` (None: the default of this object) is over.

        Raises the error of the last attempt. Its `maybe_done` covers all attempts.
        """
        headers = _attempts.request_headers(method, self._metadata, metadata, request_id=request_id)
        attempts = Attempts(
            self._targets,
            self._begin(),
            self.budget_s(method, timeout_s),
            deduplicated=method.deduplicated,
            repeatable=method.repeatable,
            runs_tool=method.runs_tool and method.waits,
            absence=absence_of(self._targets, may_wait=self._may_wait(timeout_s), is_named=self._is_named),
            add_targets=self._nodes.add_named,
            request=request,
        )
        while True:
            try:
                response = await self._send(
                    attempts.target,
                    method,
                    request,
                    attempts.timeout_s(),
                    attempts.metadata(headers),
                    last_deadline=attempts.deadline,
                    is_patient=attempts.is_patient,
                )
            except grpc.RpcError as error:
                await asyncio.sleep(attempts.delay_after(error))
            else:
                self._has_answered = True
                if not self._spread:
                    self._first = attempts.index
                if self._nodes.should_ask(is_failover=attempts.is_failover):
                    await self._ask(attempts.target)
                return response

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
        index = self._begin()
        limit_s = self.budget_s(method, timeout_s)
        headers = _attempts.request_headers(method, self._metadata, metadata, request_id=request_id)
        call = self._callable(
            self._targets[index], method, streamed=True, is_patient=request.ByteSize() >= LARGE_BYTES
        )(
            request,
            timeout=None if math.isinf(limit_s) else limit_s,
            metadata=headers + self._histories.headers,
        )
        return AsyncStream(call, lambda: self._avoid(index), self._histories)

    async def unary_all(
        self, method: Method[Q, A], request: Q, *, timeout_s: float | None = None
    ) -> list[A | SnakepitError]:
        """Send a request to every node once. Returns their responses or errors, in the order of the nodes."""
        headers = _attempts.request_headers(method, self._metadata)
        responses: list[A | SnakepitError] = []
        for target in self._nodes.configured:
            try:
                responses.append(
                    await self._send(target, method, request, self.budget_s(method, timeout_s), headers)
                )
            except grpc.RpcError as error:
                responses.append(_status.from_rpc_error(error))
        return responses

    @property
    def count(self) -> int:
        """The number of nodes."""
        return len(self._targets)

    def budget_s(self, method: Method[Any, Any], timeout_s: float | None) -> float:
        """The time limit of a request: `timeout_s`, or the default if None. It may be infinite for tools."""
        return _attempts.budget_s(method, timeout_s, self._timeout_s)

    async def close(self) -> None:
        """Close all channels. Pending calls of the running loop fail with Unknown."""
        self._closed = True
        own = self._channels.pop(asyncio.get_running_loop(), _Channels())
        # Only its own loop can close a channel. The others close when nothing uses them any more.
        self._channels.clear()
        for http2 in own.http2.values():
            http2.close()
        for channel in own.opened.values():
            await channel.close()

    async def _ask(self, target: str) -> None:
        """Ask a node for the addresses of the others."""
        headers = _attempts.request_headers(_methods.STATUS, self._metadata)
        # The client needs them only after the next failure.
        with contextlib.suppress(grpc.RpcError):
            status = await self._send(
                target, _methods.STATUS, cluster.StatusRequest(), ASK_TIMEOUT_S, headers
            )
            self._nodes.learn(status)

    def _may_wait(self, timeout_s: float | None) -> bool:
        return self._has_answered or timeout_s is not None or self._timeout_s is not None

    def _begin(self) -> int:
        if self._is_of_client and (call := current.get()) is not None:
            call.before_request()
        if self._spread:
            self._first = (self._first + 1) % len(self._nodes.configured)
        return self._first

    def _avoid(self, index: int) -> None:
        """Begin the next request at another node, because this node's stream broke."""
        if len(self._targets) == 1:
            self._nodes.add_named()
        if self._first == index and not self._spread:
            self._first = (index + 1) % len(self._targets)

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
        self._histories.read(await call.initial_metadata())
        return response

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
        factory: Any = channel.unary_stream if streamed else channel.unary_unary
        call: Callable[..., Any] = factory(
            method.path,
            request_serializer=method.request.SerializeToString,
            response_deserializer=method.response.FromString,
        )
        channels.callables[target, method.path, is_patient] = call
        return call

    def _add_loop(self) -> _Channels:
        """Begin to use the running loop, which may be a new one for each `asyncio.run`."""
        if self._closed:
            raise Invalid("the client is closed")
        for loop in [loop for loop in list(self._channels) if loop.is_closed()]:
            self._channels.pop(loop, None)
        channels = self._channels[asyncio.get_running_loop()] = _Channels()
        return channels


class AsyncStream(Generic[A]):
    """The responses of one node, as they arrive. `aclose` cancels the call."""

    __slots__ = ("_call", "_closed", "_has_headers", "_histories", "_on_break")

    def __init__(self, call: Any, on_break: Callable[[], None], histories: Histories | None = None) -> None:
        self._call = call
        self._histories = histories
        self._has_headers = False
        self._on_break = on_break
        self._closed = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> A:
        try:
            response = await self._call.read()
        except grpc.RpcError as error:
            raise self._failure(error) from error
        except asyncio.CancelledError:
            # gRPC also raises CancelledError if the call or its channel was cancelled, and not the task.
            if _task_is_cancelled() or not self._call.done():
                raise
            cancelled = _Cancelled()
            raise self._failure(cancelled) from cancelled
        if not self._has_headers and self._histories is not None:
            self._has_headers = True
            # They have arrived before the response, so a cancellation cannot lose it here.
            self._histories.read(await self._call.initial_metadata())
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

    def _failure(self, error: grpc.RpcError) -> Exception:
        if self._closed:
            return StopAsyncIteration()
        if self._histories is not None:
            self._histories.read_error(error)
        if _status.status_code(error) in _status.RESUMABLE_CODES:
            self._on_break()
        return _status.from_rpc_error(error)


class _Cancelled(grpc.RpcError):
    """The error of gRPC's sync API for a cancelled call. Its asyncio API raises CancelledError instead."""

    def code(self) -> grpc.StatusCode:
        return grpc.StatusCode.CANCELLED

    def details(self) -> str:
        return "the node did not respond, or the client was closed"


def _task_is_cancelled() -> bool:
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
