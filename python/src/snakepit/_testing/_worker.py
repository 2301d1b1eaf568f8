"""Runs the tools of an adapter in this process, with the code of the worker."""

from __future__ import annotations

import contextlib
import contextvars
import itertools
import queue
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from snakepit import errors
from snakepit._client._implicit_endpoints import intercepting
from snakepit._client._ops import tools
from snakepit._client._ops.commits import Attempts
from snakepit._offers import process_hooks
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._proto.session_v1_pb2 import AppendJournalRequest, CommitRequest
from snakepit._proto.worker_v1_pb2 import Call, Chunk, JobAttempt, Progress, Result
from snakepit._running import StopRequest, workflow_hosts
from snakepit._testing import _support
from snakepit._testing._pool import Pool
from snakepit._tools import _django
from snakepit._transport import _methods
from snakepit._transport._channels import MESSAGE_BYTES_MAX
from snakepit._values import _detail_texts, _table_types, _tool_errors
from snakepit.worker._calls import _outcome
from snakepit.worker._calls._appends import Append
from snakepit.worker._calls._invocation import CHUNK_CREDITS_DEFAULT, Invocation, SyncCredits
from snakepit.worker._calls._outcome import CANCELLED
from snakepit.worker._execution._call_context import CallContexts
from snakepit.worker._execution._instances import Instances
from snakepit.worker._jobs._hazards import FAILED_STEP, WARNING, early_warning
from snakepit.worker._runner import Runner
from snakepit.worker._runtime._tool_loop import ToolLoop
from snakepit.worker._wire._item_queue import Item, fill_progress
from snakepit.worker._workflows import _mistakes

# The key in the metadata of a response that says how a workflow's replay differs from its run.
UNSAFE_REPLAY: Final = "unsafe_replay"
WORKER_ID: Final = "test"


class Worker:
    """The only worker of `pool`. `node` has the sessions of its tools."""

    def __init__(self, pool: Pool, node: Any) -> None:
        self._pool = pool
        self._node = node
        self.specs: Sequence[pb.ToolSpec] = ()
        self._loop = ToolLoop(slots=pool.slots, is_exclusive=pool.slots == 1)
        self._threads = ThreadPoolExecutor(pool.slots if pool.concurrency == "thread" else 1, "snakepit-slot")
        self._sequences = itertools.count(1)
        self._streams: dict[int, ChunkStream] = {}
        # The job that runs now. There is at most one.
        self._attempt: Invocation | None = None
        self._unsafe_replays: list[str] = []
        # The running calls whose output is captured, by sequence.
        self._capturing: dict[int, bool] = {}
        self._closed = threading.Event()

    def start(self) -> None:
        """Load and initialize the adapter."""
        _mistakes.exempt_from_errors()
        with contextlib.ExitStack() as resources, intercepting(self._node.intercept, self._closed):
            resources.callback(self._closed.set)
            resources.enter_context(self._pool.environment())
            resources.callback(self._loop.close)
            resources.callback(self._threads.shutdown, wait=False)
            self._host = self._pool.load()
            self.specs = self._host.specs
            for spec in self.specs:
                _support.check_fields(spec)
            instances = Instances(self._host, self._loop)
            outbox: Any = self
            # The test gets the exceptions itself.
            self._runner = Runner(
                instances,
                self._node,
                outbox,
                self._loop,
                MESSAGE_BYTES_MAX,
                appends=self,
                logs_failures=False,
                report_unsafe_replay=self._unsafe_replays.append,
            )
            resources.callback(workflow_hosts.discard, id(self._host))
            instances.start_here()
            resources.callback(instances.stop_here)
            self._resources = resources.pop_all()

    def find(self, tool: str) -> pb.ToolSpec | None:
        """The description of a tool; None if the adapter does not have it."""
        own = next((spec for spec in self.specs if spec.name == tool), None)
        return own or next((spec for spec in self.specs if spec.metadata.get("dispatch") == "any"), None)

    def run(
        self,
        request: pb.ExecuteToolRequest,
        call_id: str,
        job: JobAttempt | None = None,
        stop: StopRequest | None = None,
    ) -> pb.ExecuteToolResponse:
        """Run a tool and wait for it. An atomic one runs again after a conflict."""
        start, attempts = time.monotonic(), Attempts()
        while True:
            attempts.begin()
            invocation = self._invocation(request, call_id, job)
            if job is not None:
                self._attempt, invocation.stop_request = invocation, stop
                invocation.steps.skips_backoff = True
                self._node.begin_run(invocation)
            try:
                result = self._commit(invocation, self._run_with_output(invocation))
                break
            except errors.Conflict as conflict:
                if stop is not None and stop.is_set:
                    raise
                time.sleep(attempts.pause_s(conflict))
        metadata = {UNSAFE_REPLAY: self._unsafe_replays.pop()} if job and self._unsafe_replays else {}
        if job and (warning := early_warning(invocation, result)):
            metadata[WARNING] = warning
        for key in (FAILED_STEP, _table_types.KEY, _detail_texts.RESULT_KEY):
            if text := result.metadata.get(key):
                metadata[key] = text
        return pb.ExecuteToolResponse(
            success=result.success,
            result=result.value,
            binary_result=result.binary_value,
            error=None if result.success else result.error,
            execution_time_ms=round((time.monotonic() - start) * 1000),
            worker_id=WORKER_ID,
            pool=self._pool.name,
            stdout=result.stdout,
            stderr=result.stderr,
            call_id=invocation.call.call_id,
            metadata=metadata,
        )

    def stream(self, request: pb.ExecuteToolRequest, call_id: str) -> ChunkStream:
        """Run a streaming tool on a thread of its own, so that its reader can stop it."""
        invocation = self._invocation(request, call_id)
        if not invocation.entry.supports_streaming:
            hint = "use call, or return a generator"
            raise errors.Invalid(f"tool {request.tool_name} does not stream; {hint}", hint=hint)
        invocation.credits = SyncCredits(CHUNK_CREDITS_DEFAULT)
        stream = self._streams[invocation.sequence] = ChunkStream(invocation, with_result=request.with_result)

        def run() -> None:
            result = self._run(invocation)
            self._streams.pop(invocation.sequence)
            stream.received.put(result)

        context, name = contextvars.copy_context(), f"snakepit-{request.tool_name}"
        threading.Thread(target=context.run, args=(run,), name=name, daemon=True).start()
        return stream

    def post(self, chunk: Chunk) -> None:
        """Receive a chunk from the runner, in place of the connection to the node."""
        self._streams[chunk.sequence].received.put(chunk)

    def send(self, append: Append) -> None:
        """Commit a journal's entries at once."""
        request = AppendJournalRequest.FromString(append.request)
        try:
            response = self._node.transport(append.invocation).unary(_methods.APPEND_JOURNAL, request)
        except errors.SnakepitError as error:
            append.answer(error=error)
        else:
            append.answer(response.SerializeToString())

    def send_item(self, item: Item, _value_bytes: int) -> None:
        """Receive an item of a job from the runner. Stops its generator if the job has ended."""
        attempt = self._attempt
        assert attempt is not None  # noqa: S101
        try:
            self._node.show_progress(attempt, fill_progress(Progress(), item))
        except errors.Refused as error:
            attempt.stop_reason = (CANCELLED, error.message)

    @property
    def is_quiet(self) -> bool:
        """Always, so that each item leaves at once."""
        return True

    def flush_drafts_later(self, flush: Callable[[], None]) -> None:
        """Flush at once, so that a test's items don't depend on its timing."""
        flush()

    def is_congested(self, _sequence: int) -> bool:
        """Never, because there is no connection."""
        return False

    def close(self) -> None:
        """Clean up the adapter."""
        for stream in list(self._streams.values()):
            stream.cancel()
        try:
            with intercepting(self._node.intercept, self._closed):
                self._resources.close()
        finally:
            # The job of an abandoned stream may never return once its event loop is gone.
            for sequence in list(self._capturing):
                self._stop_capturing(sequence)

    def _run_with_output(self, invocation: Invocation) -> Result:
        # Test runners replace the standard streams between tests, so ours can't stay installed.
        process_hooks.install()
        self._capturing[invocation.sequence] = True
        if self._closed.is_set():
            self._stop_capturing(invocation.sequence)
        try:
            return self._run(invocation)
        finally:
            self._stop_capturing(invocation.sequence)

    def _stop_capturing(self, sequence: int) -> None:
        if self._capturing.pop(sequence, False):
            process_hooks.uninstall()

    def _run(self, invocation: Invocation) -> Result:
        """Run a call. The caller's thread stands in for a worker's main thread."""
        with intercepting(self._node.intercept, self._closed):
            context = self._new_context()
            if self._needs_slot_thread(invocation):
                return self._threads.submit(context.run, self._runner.run, invocation).result()
            return context.run(self._runner.run, invocation)

    def _new_context(self) -> contextvars.Context:
        """What the adapter set while it was loaded, overlaid with the caller's context, which mocks use."""
        context = contextvars.Context() if self._pool.project is None else self._runner.new_context()
        for variable, value in contextvars.copy_context().items():
            context.run(variable.set, value)
        return context.run(CallContexts).new()

    def _needs_slot_thread(self, invocation: Invocation) -> bool:
        if self._pool.slots == 1 or invocation.entry.is_async:
            return False
        # Another thread has another connection, which would miss the test's rows and commit its own.
        if _django.is_in_transaction():
            return False
        return self._pool.concurrency == "asyncio" or not invocation.thread_sensitive

    def _commit(self, invocation: Invocation, result: Result) -> Result:
        """Write the changes of an atomic tool. The result is an error if they are refused."""
        if result.outdated:
            raise errors.Conflict(f"the session has changed while the tool {invocation.call.tool} ran")
        if result.commit:
            try:
                request = CommitRequest.FromString(result.commit)
                self._node.answer(
                    _methods.COMMIT_JOBS if request.submits else _methods.COMMIT, request, invocation
                )
            except errors.Conflict:
                raise
            except errors.SnakepitError as error:
                result = _outcome.exception_result(invocation.sequence, error, 0)
                result.error.no_retry = isinstance(error, errors.Invalid | errors.Denied)
        return result

    def _invocation(
        self, request: pb.ExecuteToolRequest, call_id: str, job: JobAttempt | None = None
    ) -> Invocation:
        specs = (spec for spec in self.specs if spec.name == request.tool_name)
        declared = {parameter.name for spec in specs for parameter in spec.parameters}
        optional = {name: value for name, value in request.parameters_if_declared.items() if name in declared}
        call = Call(
            sequence=next(self._sequences),
            call_id=call_id,
            session_id=request.session_id,
            tool=request.tool_name,
            parameters={**optional, **request.parameters},
            binary_parameters=request.binary_parameters,
            metadata=request.metadata,
            stream=request.stream,
            nested_arrays=request.nested_arrays,
            atomic=bool(request.session_id),
            job=job,
        )
        return Invocation(call, self._host.find(request.tool_name), time.monotonic())


class ChunkStream:
    """The chunks of a running tool, in place of a stream of gRPC."""

    def __init__(self, invocation: Invocation, *, with_result: bool) -> None:
        self._with_result = with_result
        self._invocation = invocation
        self.received: queue.SimpleQueue[Chunk | Result] = queue.SimpleQueue()
        self._number = itertools.count()
        self._ended = False

    def __iter__(self) -> Iterator[pb.ToolChunk]:
        return self

    def __next__(self) -> pb.ToolChunk:
        if self._ended:
            raise StopIteration
        item = self.received.get()
        if isinstance(item, Chunk):
            assert isinstance(self._invocation.credits, SyncCredits)  # noqa: S101
            self._invocation.credits.add(1)
            return pb.ToolChunk(
                chunk_id=item.chunk_id,
                data=item.data,
                is_final=item.is_final,
                metadata=item.metadata,
                number=next(self._number),
                call_id=self._invocation.call.call_id,
            )
        self._ended = True
        if self._invocation.stop_reason is not None:
            raise StopIteration
        if not item.success:
            raise _tool_errors.read(item.error, is_only_attempt=True)
        returned = pb.ExecuteToolResponse(
            success=True, result=item.value, binary_result=item.binary_value, metadata=item.metadata
        )
        if not self._with_result or tools.value_of(returned) is None:
            raise StopIteration
        return pb.ToolChunk(is_final=True, result=returned)

    def cancel(self) -> None:
        """Stop the tool. It ends at its next value."""
        self._ended = True
        self._invocation.stop_reason = self._invocation.stop_reason or (
            CANCELLED,
            "the reader closed the stream",
        )
        if self._invocation.credits is not None:
            self._invocation.credits.stop()
        # Wake a waiting reader. The tool may never finish if the client closes its event loop.
        self.received.put(Result())
