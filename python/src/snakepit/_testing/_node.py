"""A node in memory, with one worker."""

from __future__ import annotations

import contextlib
import hashlib
import itertools
from typing import TYPE_CHECKING, Any, Final

from snakepit import errors
from snakepit._client._aio_session import AsyncSession
from snakepit._client._ops import jobs, submits, tools
from snakepit._client._session import Session
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._proto.cluster_v1_pb2 import ListToolsRequest, ListToolsResponse
from snakepit._proto.session_v1_pb2 import (
    CommitRequest,
    EraseSubjectRequest,
    GetJobRequest,
    GetStepRequest,
    PutStepRequest,
    RerunJobRequest,
    StreamJobRequest,
)
from snakepit._proto.worker_v1_pb2 import JobAttempt, Progress
from snakepit._running import StopRequest, current
from snakepit._testing import _access, _support
from snakepit._testing._arguments import check_keywords
from snakepit._testing._call_keys import CallKeys, as_submit, identity, key_reused
from snakepit._testing._endpoints import AsyncMemoryEndpoints, MemoryEndpoints, replacing
from snakepit._testing._job_streams import JobStream
from snakepit._testing._jobs import NODE_ID, Jobs
from snakepit._testing._memory import Memory
from snakepit._testing._pool import Pool
from snakepit._testing._worker import WORKER_ID, ChunkStream, Worker
from snakepit._transport import _methods
from snakepit._transport._base_endpoints import BaseEndpoints
from snakepit._transport._endpoints import Endpoints
from snakepit._transport._methods import A, Method, Q
from snakepit._values import _encoding
from snakepit.worker._jobs._items import STREAMED

if TYPE_CHECKING:
    from snakepit.worker._calls._invocation import Invocation

# The methods that an attempt of a job may still use after its end.
_READS: Final = ("Get", "List", "Read", "Ping")


class Node:
    """Answers requests, and gives tools the sessions of their calls."""

    def __init__(self, pool: Pool, principal: str) -> None:
        self.pool = pool
        # Whether framework integrations in a job use the job's connection.
        self.is_own_worker = self.has_all_sessions = pool.project is not None
        self._memory = Memory()
        self._keys = CallKeys()
        self._principal = principal
        self._numbers = itertools.count(1)
        # For whom each call runs.
        self._callers: dict[str, str] = {}
        self._worker = Worker(pool, self)
        self.jobs = Jobs(self._memory, pool, self._worker.find, self._run_attempt)
        self._worker.start()

    def intercept(self, real: BaseEndpoints) -> BaseEndpoints:
        """Handle a request that the adapter sends through a client without endpoints."""
        return replacing(real, self)

    def answer(self, method: Method[Q, A], request: Q, invocation: Invocation | None = None) -> Any:
        """The response to a request of a client, or of a tool."""
        _support.check_request(method, request)
        caller = self._caller(method)
        if isinstance(request, ListToolsRequest):
            specs = sorted(self._worker.specs, key=lambda spec: spec.name)
            return ListToolsResponse(
                tools=[ListToolsResponse.Tool(spec=spec, nodes=[NODE_ID]) for spec in specs]
            )
        cause = pb.ChangeCause(principal=caller, node=NODE_ID)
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
            return self._call(method, request, cause)
        if invocation is not None and isinstance(request, GetStepRequest | PutStepRequest):
            with self._memory.lock:
                job = self.jobs.running(invocation.call.job, invocation.call.call_id)
                return self.jobs.answer_step(job, request)
        if invocation is None or invocation.job is None or method.name.startswith(_READS):
            return self._answer_about_state(method, request, cause)
        with self._memory.lock:
            job = self.jobs.running(invocation.job, invocation.call.call_id)
            if method.name in ("LoadJournal", "AppendJournal", "PollWaits"):
                return self.jobs.answer_workflow(job, request, cause)
            if isinstance(request, pb.CleanupSessionRequest) and request.session_id == job.shown.session_id:
                raise errors.Refused("a job cannot delete its own session")
            if isinstance(request, CommitRequest):
                ends_job = invocation.entry.is_atomic and invocation.call.HasField("job")
                job.check_own_name(request, ends_job=ends_job)
            return self._answer_about_state(method, request, cause)

    def _answer_about_state(self, method: Method[Q, A], request: Q, cause: pb.ChangeCause) -> Any:
        if method.name == _methods.PLAN_RETRY.name and isinstance(request, RerunJobRequest):
            return self.jobs.plan_retry(request)
        if isinstance(request, EraseSubjectRequest):
            return self.jobs.erase_subject(request.subject)
        if method.service == _methods.JOBS:
            return self.jobs.answer(request, cause)
        if isinstance(request, pb.CleanupSessionRequest):
            self.jobs.delete_all(request.session_id)
            self._keys.forget(request.session_id)
        return self._memory.answer(method, request, cause)

    def _call(
        self, method: Method[Any, Any], request: pb.ExecuteToolRequest, cause: pb.ChangeCause
    ) -> pb.ExecuteToolResponse:
        spec = self._route(request)
        if spec is not None and spec.HasField("durable"):
            return self._call_durable(method, request, cause)
        call_id = self._accept(method, request)
        response = self._keys.run_once(request, cause.principal, lambda: self._worker.run(request, call_id))
        response.node_id = NODE_ID
        return response

    def _route(self, request: pb.ExecuteToolRequest) -> pb.ToolSpec | None:
        """The tool of a call. Raises NotFound if the call names another pool, and Invalid for a clash."""
        self._memory.check_not_erased(request.session_id)
        spec = self._worker.find(request.tool_name)
        if spec is not None:
            check_keywords(request.parameters_if_declared, spec)
        name = request.metadata.get("pool", "")
        self.pool.check_name(name)
        if not self.pool.serves(name):
            hint = f"the project's pool is {self.pool.name}"
            raise errors.NotFound(f"no pool {name} has a tool {request.tool_name}", hint=hint)
        return spec

    def _submit_call(
        self, method: Method[Any, Any], request: pb.ExecuteToolRequest, cause: pb.ChangeCause
    ) -> tuple[str, bool]:
        """Submit a call as a job. Returns its name, and whether it has existed."""
        submit, session_id = as_submit(request), request.session_id
        _support.check_fields(submit, is_stored=True)
        request_id = dict(method.metadata).get(_methods.REQUEST_ID) or submits.random_name()
        # Unlike a key, a request id may be reused for a different call.
        key = request.metadata.get("idempotency_key") or (
            request_id,
            identity(submit).SerializeToString(deterministic=True),
        )
        name = submit.name = hashlib.sha256(repr((cause.principal, key)).encode()).hexdigest()
        if current.get() is not None:
            hint = "submit it, and the next step with when_ended"
            raise errors.Refused(f"a tool cannot wait for the durable tool {request.tool_name}", hint=hint)
        with self._memory.lock:
            is_repeat = self.jobs.has(session_id, name)
            try:
                self.jobs.commit(CommitRequest(session_id=session_id, submits=[submit]), cause)
            except errors.AlreadyExists:
                raise key_reused() from None
        return name, is_repeat

    def _call_durable(
        self, method: Method[Any, Any], request: pb.ExecuteToolRequest, cause: pb.ChangeCause
    ) -> pb.ExecuteToolResponse:
        """Submit a call as a job, and wait for it."""
        name, is_repeat = self._submit_call(method, request, cause)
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
            value, payload = progress.value, progress.binary_value
            if invocation.entry.is_workflow:
                # Its items are drafts, and only their data is progress.
                if "data" not in (draft := _encoding.decode(value)):
                    return
                value, data = _encoding.encode(draft["data"])
                payload = data or b""
            job.shown.progress.CopyFrom(value)
            job.shown.binary_progress = payload

    def stream(self, method: Method[Q, A], request: Q) -> ChunkStream | JobStream:
        """The items of a streaming tool or a job. Other streams, such as watches, are not supported."""
        _support.check_request(method, request)
        caller = self._caller(method)
        if isinstance(request, StreamJobRequest):
            return self.jobs.stream(request)
        if not isinstance(request, pb.ExecuteToolRequest):
            raise _support.refusal(method.name)
        if request.resume_call_id:
            raise errors.Invalid("the in-memory node has no journal, so it cannot resume a call")
        spec = self._route(request)
        if spec is None or not _streams_as_job(spec):
            if request.with_job and "idempotency_key" in request.metadata:
                problem = (
                    f"tool {request.tool_name} is not durable, so its stream cannot have an idempotency key"
                )
                raise errors.Invalid(problem, hint="omit the key, or submit a job and stream that")
            return self._worker.stream(request, self._accept(method, request))
        request.metadata[STREAMED] = ""
        if request.job_key:
            request.metadata["idempotency_key"] = request.job_key
            request.parameters_if_declared["idempotency_key"].CopyFrom(request.parameters["idempotency_key"])
            del request.parameters["idempotency_key"]
        has_key = "idempotency_key" in request.metadata
        name, _ = self._submit_call(method, request, pb.ChangeCause(principal=caller, node=NODE_ID))
        job = StreamJobRequest(session_id=request.session_id, name=name)
        return self.jobs.stream(job, is_call=True, ends_job=not (has_key or _is_limited(spec)))

    def close(self) -> None:
        """Start no more jobs, and clean up the adapter."""
        self.jobs.close()
        self._worker.close()

    def transport(self, invocation: Invocation) -> Endpoints:
        """The connection of a tool."""
        return MemoryEndpoints(self, invocation)

    def session(self, invocation: Invocation) -> Session:
        """The caller's session."""
        return Session(
            self.transport(invocation),
            invocation.call.session_id,
            caller=invocation.call.principal or self._callers[invocation.call.call_id],
        )

    def async_session(self, invocation: Invocation) -> AsyncSession:
        """The caller's session for asyncio."""
        caller = invocation.call.principal or self._callers[invocation.call.call_id]
        return AsyncSession(AsyncMemoryEndpoints(self, invocation), invocation.call.session_id, caller=caller)

    def _accept(self, method: Method[Any, Any], request: pb.ExecuteToolRequest) -> str:
        if request.session_id:
            self._memory.require(request.session_id)
        call_id = f"call-{next(self._numbers)}"
        self._callers[call_id] = self._caller(method)
        return call_id

    def _caller(self, method: Method[Any, Any]) -> str:
        return _access.checked_principal(dict(method.metadata).get(_methods.PRINCIPAL, self._principal))


def _is_limited(spec: pb.ToolSpec) -> bool:
    rules = spec.durable
    return bool(rules.serial or rules.rate_runs or rules.running_max)


def _streams_as_job(spec: pb.ToolSpec) -> bool:
    return _is_limited(spec) or (spec.HasField("durable") and spec.supports_streaming)
