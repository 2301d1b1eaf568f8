"""The connections of clients and tools to the in-memory node. They never open a socket."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final, Protocol

import grpc.aio

from snakepit._client._ops import jobs
from snakepit._proto.session_v1_pb2 import GetJobRequest
from snakepit._running import current
from snakepit._testing import _support
from snakepit._testing._job_streams import JobStream
from snakepit._testing._jobs import Jobs
from snakepit._testing._pool import Pool
from snakepit._testing._worker import ChunkStream
from snakepit._transport import _attempts, _methods
from snakepit._transport._aio_connections import AsyncStream
from snakepit._transport._aio_endpoints import AsyncEndpoints
from snakepit._transport._base_endpoints import BaseEndpoints
from snakepit._transport._connections import Stream
from snakepit._transport._endpoints import Endpoints
from snakepit._transport._methods import A, Metadata, Method, Q
from snakepit.errors import StreamInterrupted
from snakepit.worker._calls._invocation import Invocation

_TARGETS: Final = ("memory",)


class _Node(Protocol):
    jobs: Jobs
    pool: Pool

    def answer(self, method: Method[Q, A], request: Q, invocation: Invocation | None = None) -> Any: ...

    def stream(self, method: Method[Q, A], request: Q) -> ChunkStream | JobStream: ...

    def close(self) -> None: ...


class _Connection(BaseEndpoints):
    """What sync and async connections share."""

    def __init__(self, node: _Node, invocation: Invocation | None = None, **options: Any) -> None:
        super().__init__(_TARGETS, **options)
        self.node = node
        self._invocation = invocation

    def explain(self, error: StreamInterrupted) -> StreamInterrupted:
        """Add the job's exception."""
        self.node.jobs.explain(error)
        return error

    def _answer(self, method: Method[Q, A], request: Q, **options: Any) -> A:
        method, timeout = self._prepare(method, request, **options)
        response: A = self.node.answer(method, request, self._invocation)
        timeout.check()
        return response

    def _chunks(self, method: Method[Q, A], request: Q, **options: Any) -> _Chunks:
        method, timeout = self._prepare(method, request, **options)
        return _Chunks(self.node.stream(method, request), timeout)

    def _prepare(
        self,
        method: Method[Q, A],
        request: Q,
        *,
        timeout_s: float | None = None,
        metadata: Metadata = (),
        request_id: str = "",
        **unsupported: object,
    ) -> tuple[Method[Q, A], _support.Timeout]:
        """Add all headers to the method, and start the request's timeout."""
        if (call := current.get()) is not None:
            call.check_subject(request)
        if self._invocation is not None:
            self._invocation.note_thread_request(method.name, request)
        for name in unsupported:
            _support.warn(f"ignores the option {name}")
        headers = (*self._metadata, *method.metadata, *metadata, (_methods.REQUEST_ID, request_id))
        return replace(method, metadata=headers), self._timeout(method, request, timeout_s or self._timeout_s)

    def _timeout(self, method: Method[Q, A], request: Any, timeout_s: float | None) -> _support.Timeout:
        limit_s = timeout_s or math.inf
        if isinstance(request, GetJobRequest) and request.wait_ms:
            return _support.Timeout("the wait for a job", _wait_timeout_s(limit_s))
        if not method.runs_tool:
            return _support.Timeout(method.name, limit_s)
        if (text := request.metadata.get("timeout_ms", "")).isdecimal() and int(text):
            limit_s = min(limit_s, int(text) / 1000)
        if math.isinf(limit_s):
            limit_s = self.node.pool.call_timeout_s
        return _support.Timeout(f"a call of {request.tool_name}", limit_s)


def _wait_timeout_s(request_s: float) -> float:
    """The `timeout_s` of `Job.result`, given that of its request. The inverse of `Waiting.limit_s`."""
    is_unlimited = request_s == _attempts.TIMEOUT_S + jobs._WAIT_S
    return math.inf if is_unlimited else round(request_s - _attempts.ATTEMPT_TIMEOUT_S, 2)


class MemoryEndpoints(_Connection, Endpoints):
    """The connection of a client, or of the tool call `invocation`."""

    def unary(self, method: Method[Q, A], request: Q, **options: Any) -> A:
        """The response."""
        return self._answer(method, request, **options)

    def stream(self, method: Method[Q, A], request: Q, **options: Any) -> Stream[A]:
        """The responses."""
        return Stream(self._chunks(method, request, **options), _ignore)

    def unary_all(self, method: Method[Q, A], request: Q, *, timeout_s: float | None = None) -> Any:
        """The response of the only node."""
        return [self.unary(method, request, timeout_s=timeout_s)]

    def close(self) -> None:
        """Clean up the adapter, if this is the connection of a client."""
        if self._invocation is None and not self._closed:
            self.node.close()
        super().close()


class AsyncMemoryEndpoints(_Connection, AsyncEndpoints):
    """`MemoryEndpoints` for asyncio."""

    async def unary(self, method: Method[Q, A], request: Q, **options: Any) -> A:
        """The response. Tools run on another thread, because they may use an event loop of their own."""
        may_run_workflow = method.name == "CommitJobs" and self._invocation is None
        if method.runs_tool or may_run_workflow or (isinstance(request, GetJobRequest) and request.wait_ms):
            return await asyncio.to_thread(lambda: self._answer(method, request, **options))
        return self._answer(method, request, **options)

    def stream(self, method: Method[Q, A], request: Q, **options: Any) -> AsyncStream[A]:
        """The responses."""
        return AsyncStream(self._chunks(method, request, **options), _ignore)

    async def unary_all(self, method: Method[Q, A], request: Q, *, timeout_s: float | None = None) -> Any:
        """The response of the only node."""
        return [await self.unary(method, request, timeout_s=timeout_s)]

    async def close(self) -> None:
        """Clean up the adapter, if this is the connection of a client."""
        if self._invocation is None and not self._closed:
            await asyncio.to_thread(self.node.close)
        await super().close()


def replacing(real: BaseEndpoints, node: _Node) -> BaseEndpoints:
    """A connection for one request that a client would have sent through `real`."""
    real._begin()
    kind = AsyncMemoryEndpoints if isinstance(real, AsyncEndpoints) else MemoryEndpoints
    # The token belongs to the real cluster.
    headers = tuple(header for header in real._metadata if header[0] != "authorization")
    return kind(node, metadata=headers, timeout_s=real._timeout_s)


class _Chunks:
    """Stands in for a sync or async gRPC stream."""

    def __init__(self, chunks: ChunkStream | JobStream, timeout: _support.Timeout) -> None:
        self._chunks = chunks
        self._timeout = timeout
        self._is_broken = False

    def __iter__(self) -> Iterator[Any]:
        return self

    def __next__(self) -> Any:
        try:
            return next(self._chunks)
        finally:
            self._timeout.check()

    async def read(self) -> Any:
        """As in grpcio, a cancelled read cancels the call. Its thread may still consume a chunk."""
        if self._is_broken:
            raise asyncio.CancelledError
        try:
            return await asyncio.to_thread(next, self, grpc.aio.EOF)
        except asyncio.CancelledError:
            self._is_broken = True
            self.cancel()
            raise

    def cancel(self) -> None:
        self._chunks.cancel()


def _ignore() -> None:
    """There is no other node to move to."""
