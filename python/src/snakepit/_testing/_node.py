"""A node in memory, with one worker, and the connections of clients and tools to it."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import itertools
from typing import TYPE_CHECKING, Any, Final

import grpc.aio

from snakepit import errors
from snakepit._client._aio_session import AsyncSession
from snakepit._client._ops import jobs, submits, tools
from snakepit._client._session import Session
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._proto.cluster_v1_pb2 import ListToolsRequest, ListToolsResponse
from snakepit._proto.session_v1_pb2 import (
    CommitRequest,
    GetJobRequest,
    GetStepRequest,
    PutStepRequest,
    StreamJobRequest,
    Submit,
)
from snakepit._proto.worker_v1_pb2 import JobAttempt, Progress
from snakepit._running import StopRequest, current
from snakepit._testing._job_streams import JobStream
from snakepit._testing._jobs import NODE_ID, Jobs
from snakepit._testing._memory import Memory
from snakepit._testing._worker import WORKER_ID, ChunkStream, Worker
from snakepit._transport import _methods
from snakepit._transport._aio_connections import AsyncStream
from snakepit._transport._aio_endpoints import AsyncEndpoints
from snakepit._transport._connections import Stream
from snakepit._transport._endpoints import Endpoints
from snakepit._transport._methods import A, Method, Q

if TYPE_CHECKING:
    from snakepit._offers.source import Source
    from snakepit.worker._calls._invocation import Invocation

# The endpoint of all connections, which never open a socket.
_TARGETS: Final = ("memory",)
# The methods that an attempt of a job may still use after its end.
_READS: Final = ("Get", "List", "Read", "Ping")


class Node:
    """Answers requests, and gives tools the sessions of their calls."""

    # Framework integrations keep their own clients.
    is_own_worker = False

    def __init__(self, source: Source, principal: str, *, typed_results: bool = False) -> None:
        self._memory = Memory()
        self._principal = principal
        self._numbers = itertools.count(1)
        # For whom each call runs.
        self._callers: dict[str, str] = {}
        self._worker = Worker(source, self, typed_results=typed_results)
        self.jobs = Jobs(self._memory, self._worker.find, self._run_attempt)

    def answer(self, method: Method[Q, A], request: Q, invocation: Invocation | None = None) -> Any:
        """The response to a request of a client, or of a tool."""
        if isinstance(request, ListToolsRequest):
            specs = sorted(self._worker.specs, key=lambda spec: spec.name)
            return ListToolsResponse(
                tools=[ListToolsResponse.Tool(spec=spec, nodes=[NODE_ID]) for spec in specs]
            )
        cause = pb.ChangeCause(principal=self._caller(method), node=NODE_ID)
        if invocation is not None:
            call = invocation.call
            cause = pb.ChangeCause(
                principal=self._callers[call.call_id],
                call_id=call.call_id,
                tool=call.tool,
                worker=WORKER_ID,
                node=NODE_ID,
            )
        if isinstance(request, pb.ExecuteToolRequest):
            spec = self._worker.find(request.tool_name)
            if spec is not None and spec.HasField("durable"):
                return self._call_durable(request, cause)
            response = self._worker.run(request, self._accept(method, request))
            response.node_id = NODE_ID
            return response
        if invocation is not None and isinstance(request, GetStepRequest | PutStepRequest):
            with self._memory.lock:
                return self.jobs.running(invocation.call.job, invocation.call.call_id).answer_step(request)
        if invocation is None or invocation.job is None or method.name.startswith(_READS):
            return self._answer_about_state(method, request, cause)
        with self._memory.lock:
            job = self.jobs.running(invocation.job, invocation.call.call_id)
            if isinstance(request, pb.CleanupSessionRequest) and request.session_id == job.shown.session_id:
                raise errors.Refused("a job cannot delete its own session")
            if isinstance(request, CommitRequest):
                ends_job = invocation.entry.is_atomic and invocation.call.HasField("job")
                job.check_own_name(request, ends_job=ends_job)
            return self._answer_about_state(method, request, cause)

    def _answer_about_state(self, method: Method[Q, A], request: Q, cause: pb.ChangeCause) -> Any:
        if method.service == _methods.JOBS:
            return self.jobs.answer(request, cause)
        if isinstance(request, pb.CleanupSessionRequest):
            self.jobs.delete_all(request.session_id)
        return self._memory.answer(method, request, cause)

    def _submit_call(self, request: pb.ExecuteToolRequest, cause: pb.ChangeCause) -> tuple[str, bool]:
        """Submit a call as a job. Returns its name, and whether it has existed."""
        name, session_id = submits.random_name(), request.session_id
        if key := request.metadata.get("idempotency_key"):
            name = hashlib.sha256(repr((cause.principal, key)).encode()).hexdigest()
        if current.get() is not None:
            hint = "submit it, and the next step with when_ended"
            raise errors.Refused(f"a tool cannot wait for the durable tool {request.tool_name}", hint=hint)
        submit = Submit(
            name=name,
            tool=request.tool_name,
            parameters=request.parameters,
            binary_parameters=request.binary_parameters,
            parameters_if_declared=request.parameters_if_declared,
            metadata={name: text for name, text in request.metadata.items() if name != "timeout_ms"},
        )
        with self._memory.lock:
            is_repeat = self.jobs.has(session_id, name)
            try:
                self.jobs.commit(CommitRequest(session_id=session_id, submits=[submit]), cause)
            except errors.AlreadyExists:
                message = "the idempotency key was used for a call with another tool or other arguments"
                reused = errors.Invalid(message, hint="use a new key for each call")
                reused.reason = "key_reused"
                raise reused from None
        return name, is_repeat

    def _call_durable(self, request: pb.ExecuteToolRequest, cause: pb.ChangeCause) -> pb.ExecuteToolResponse:
        """Submit a call as a job, and wait for it."""
        name, is_repeat = self._submit_call(request, cause)
        job = self.jobs.answer(GetJobRequest(session_id=request.session_id, name=name, wait_ms=1), cause)
        if not job.HasField("result") and (error := jobs.error_of(job)) is not None:
            raise error
        response: pb.ExecuteToolResponse = job.result
        response.metadata[tools.JOB_ID] = f"{name}@{job.session_id}"
        response.attempts, response.recorded = job.attempt, is_repeat
        return response

    def _run_attempt(
        self, request: pb.ExecuteToolRequest, call_id: str, principal: str, job: JobAttempt, stop: StopRequest
    ) -> pb.ExecuteToolResponse:
        self._callers[call_id] = principal
        response = self._worker.run(request, call_id, job, stop)
        response.node_id = NODE_ID
        return response

    def begin_run(self, invocation: Invocation) -> None:
        """Note that the function of a job starts, perhaps not for the first time."""
        with self._memory.lock, contextlib.suppress(errors.Refused):
            self.jobs.running(invocation.call.job, invocation.call.call_id).items.begin_run()

    def show_progress(self, invocation: Invocation, progress: Progress) -> None:
        """Keep an item of a job. Raises Refused if its attempt has ended."""
        with self._memory.lock:
            job = self.jobs.running(invocation.call.job, invocation.call.call_id)
            job.items.add(progress)
            job.shown.progress.CopyFrom(progress.value)
            job.shown.binary_progress = progress.binary_value

    def stream(self, method: Method[Q, A], request: Q) -> ChunkStream | JobStream:
        """The items of a streaming tool or a job. Other streams, such as watches, are not supported."""
        if isinstance(request, StreamJobRequest):
            return self.jobs.stream(request)
        if not isinstance(request, pb.ExecuteToolRequest):
            self._memory.answer(method, request, pb.ChangeCause())
            raise AssertionError(method.name)
        if request.resume_call_id:
            raise errors.Invalid("the in-memory node has no journal, so it cannot resume a call")
        spec = self._worker.find(request.tool_name)
        if spec is None or not (spec.durable.serial or spec.durable.rate_runs or spec.durable.running_max):
            if request.with_job and "idempotency_key" in request.metadata:
                problem = (
                    f"tool {request.tool_name} is not serial, so its stream cannot have an idempotency key"
                )
                raise errors.Invalid(problem, hint="omit the key, or submit a job and stream that")
            return self._worker.stream(request, self._accept(method, request))
        if request.job_key:
            request.metadata["idempotency_key"] = request.job_key
            request.parameters_if_declared["idempotency_key"].CopyFrom(request.parameters["idempotency_key"])
            del request.parameters["idempotency_key"]
        name, _ = self._submit_call(request, pb.ChangeCause(principal=self._caller(method), node=NODE_ID))
        return self.jobs.stream(StreamJobRequest(session_id=request.session_id, name=name), is_call=True)

    def close(self) -> None:
        """Clean up the adapter."""
        self._worker.close()

    def transport(self, invocation: Invocation) -> Endpoints:
        """The connection of a tool."""
        return MemoryEndpoints(self, invocation)

    def session(self, invocation: Invocation) -> Session:
        """The caller's session."""
        return Session(
            self.transport(invocation),
            invocation.call.session_id,
            caller=self._callers[invocation.call.call_id],
        )

    def async_session(self, invocation: Invocation) -> AsyncSession:
        """The caller's session for asyncio."""
        caller = self._callers[invocation.call.call_id]
        return AsyncSession(AsyncMemoryEndpoints(self, invocation), invocation.call.session_id, caller=caller)

    def _accept(self, method: Method[Any, Any], request: pb.ExecuteToolRequest) -> str:
        if request.session_id:
            self._memory.require(request.session_id)
        call_id = f"call-{next(self._numbers)}"
        self._callers[call_id] = self._caller(method)
        return call_id

    def _caller(self, method: Method[Any, Any]) -> str:
        return dict(method.metadata).get(_methods.PRINCIPAL, self._principal)


class MemoryEndpoints(Endpoints):
    """The connection of a client, or of the tool call `invocation`."""

    def __init__(self, node: Node, invocation: Invocation | None = None) -> None:
        super().__init__(_TARGETS)
        self.node = node
        self._invocation = invocation

    def unary(self, method: Method[Q, A], request: Q, **_options: Any) -> A:
        """The response. There are no time limits."""
        response: A = self.node.answer(method, request, self._invocation)
        return response

    def stream(self, method: Method[Q, A], request: Q, **_options: Any) -> Stream[A]:
        """The responses."""
        return Stream(self.node.stream(method, request), _ignore)

    def unary_all(self, method: Method[Q, A], request: Q, *, timeout_s: float | None = None) -> Any:
        """The response of the only node."""
        return [self.unary(method, request, timeout_s=timeout_s)]

    def close(self) -> None:
        """Clean up the adapter, if this is the connection of a client."""
        if self._invocation is None and not self._closed:
            self.node.close()
        super().close()


class AsyncMemoryEndpoints(AsyncEndpoints):
    """`MemoryEndpoints` for asyncio."""

    def __init__(self, node: Node, invocation: Invocation | None = None) -> None:
        super().__init__(_TARGETS)
        self.node = node
        self._invocation = invocation

    async def unary(self, method: Method[Q, A], request: Q, **_options: Any) -> A:
        """The response. Tools run on another thread, because they may use an event loop of their own."""
        response: A
        if method.runs_tool or (isinstance(request, GetJobRequest) and request.wait_ms):
            response = await asyncio.to_thread(self.node.answer, method, request, self._invocation)
        else:
            response = self.node.answer(method, request, self._invocation)
        return response

    def stream(self, method: Method[Q, A], request: Q, **_options: Any) -> AsyncStream[A]:
        """The responses."""
        return AsyncStream(_AsyncChunks(self.node.stream(method, request)), _ignore)

    async def unary_all(self, method: Method[Q, A], request: Q, *, timeout_s: float | None = None) -> Any:
        """The response of the only node."""
        return [await self.unary(method, request, timeout_s=timeout_s)]

    async def close(self) -> None:
        """Clean up the adapter, if this is the connection of a client."""
        if self._invocation is None and not self._closed:
            await asyncio.to_thread(self.node.close)
        await super().close()


class _AsyncChunks:
    """`ChunkStream` in place of a stream of gRPC for asyncio."""

    def __init__(self, chunks: ChunkStream | JobStream) -> None:
        self._chunks = chunks
        self._is_broken = False

    async def read(self) -> Any:
        """As in grpcio, a cancelled read cancels the call. Its thread may still consume a chunk."""
        if self._is_broken:
            raise asyncio.CancelledError
        try:
            return await asyncio.to_thread(next, self._chunks, grpc.aio.EOF)
        except asyncio.CancelledError:
            self._is_broken = True
            self.cancel()
            raise

    def cancel(self) -> None:
        self._chunks.cancel()


def _ignore() -> None:
    """There is no other node to move to."""
