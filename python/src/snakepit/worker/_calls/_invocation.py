"""The state of a call in the worker."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

from snakepit._client import _assignments
from snakepit._client._draft import Draft
from snakepit._client._scope import Scope, Steps
from snakepit._client._sent_values import Sent
from snakepit._client._session import Session
from snakepit._client._workflow_transport import WorkflowTransport
from snakepit._proto.worker_v1_pb2 import Call, JobAttempt
from snakepit._running import StopRequest, Stream, agent_calls, current, workflow_step
from snakepit._signals import SignalWait
from snakepit._transport import _trace_context
from snakepit._transport._methods import AsyncTransport, Metadata, Method, Transport
from snakepit.telemetry import Sink
from snakepit.worker._calls import _nested_calls, _subjects, _waits
from snakepit.worker._calls._callbacks import Callbacks
from snakepit.worker._calls._key_reads import KeyReads
from snakepit.worker._calls._step_runs import StepRuns, enclosing_steps
from snakepit.worker._calls._write_guard import AsyncWriteGuard, WriteGuard
from snakepit.worker._host._entries import Entry
from snakepit.worker._runtime._output import SEALED_PREFIX, CallOutput
from snakepit.worker._runtime._tool_loop import ToolLoop

if TYPE_CHECKING:
    from snakepit._client._aio_session import AsyncSession

T = TypeVar("T", Transport, AsyncTransport)

CHUNK_CREDITS_DEFAULT: Final = 64
# Keys in the metadata of a request.
TIMEOUT_MS: Final = "timeout_ms"
THREAD_SENSITIVE: Final = "thread_sensitive"
CORRELATION_ID: Final = "correlation_id"
_DIGITS_MAX: Final = 15
# Where a call was sent: nowhere yet, to the slots' threads, to the loop of async tools, or to the thread of
# sensitive tools.
WAITING, ON_SLOTS, ON_LOOP, ON_SENSITIVE_THREAD = range(4)


class Invocation:
    """One call: the request, the tool that serves it, and the handles to stop it.

    `now` and `deadline` are times of the monotonic clock; without a deadline it is None. `stop_reason`
    contains the type and message of the error if the call was stopped. The runner adds `callbacks` and
    `telemetry`. After that, the call is the running call for code inside the tool.
    """

    __slots__ = (
        "_session",
        "call",
        "callbacks",
        "corrected_text",
        "correlation_id",
        "credits",
        "deadline",
        "details",
        "draft",
        "entry",
        "error",
        "executor",
        "has_finished",
        "has_timed_out",
        "is_leaving",
        "item_count",
        "key_reads",
        "output",
        "reads",
        "received",
        "rejected_arguments",
        "requested_stop",
        "sealed_reads",
        "secrets",
        "sent",
        "sequence",
        "shared_sessions",
        "stated_result",
        "steps",
        "stop_reason",
        "stop_request",
        "suspend_request",
        "table_types",
        "task",
        "telemetry",
        "thread",
        "thread_sensitive",
        "timeout_ms",
        "timer",
        "wake",
    )

    def __init__(self, call: Call, entry: Entry, now: float) -> None:
        self.call = call
        # In a sealed call: the sessions outside its subject to which an integration writes none of its data.
        self.shared_sessions: tuple[str, ...] = ()
        self.received = now
        self.timeout_ms = call.deadline_ms
        self.thread_sensitive = entry.thread_sensitive
        self.correlation_id = ""
        if call.metadata:
            self._read_metadata(call.metadata)
        self.sequence = call.sequence
        self.entry = entry
        self.deadline = now + self.timeout_ms / 1000 if self.timeout_ms else None
        self.executor = WAITING
        self.credits: SyncCredits | AsyncCredits | None = None
        self.stop_reason: tuple[str, str] | None = None
        # Why a sync tool of a job should stop. It does so only if it is a generator.
        self.requested_stop: tuple[str, str] | None = None
        # Set by `Job.stop`. Unlike the reasons above, it keeps the result.
        self.stop_request = StopRequest() if call.HasField("job") else None
        if self.stop_request is not None:
            self.steps = StepRuns(call.job, now)
            self.key_reads = KeyReads(self.steps)
        # Only for a workflow that may keep its slot through short waits. Once it is set, it no longer may.
        self.suspend_request: threading.Event | None = None
        # Whether a workflow should suspend before its next step, because the worker may be killed during it.
        self.is_leaving = False
        # Tells a workflow that waits for its steps to look at its state again. For any thread.
        self.wake: Callable[[], None] | None = None
        # The value from `set_result`, if there is one.
        self.stated_result: tuple[object, ...] = ()
        # Text that an agent has streamed, and what replaces it in the concatenated result.
        self.corrected_text = "", ""
        # The description of the tables and arrays in the value that was encoded last.
        self.table_types = ""
        # The same for its time zones, and its unset and hidden fields.
        self.details = ""
        # The id of the thread that runs it; 0 before and after that.
        self.thread = 0
        # Its exception, until that is logged.
        self.error: BaseException | None = None
        self.has_timed_out = False
        # Whether the tool of a job has returned undisturbed, and no conflict can make it run again.
        self.has_finished = False
        # How many items the generator of a job has yielded.
        self.item_count = 0
        # Whether its error is in the arguments, so that the tool did not start.
        self.rejected_arguments = False
        self.task: asyncio.Task[None] | None = None
        self.timer: asyncio.TimerHandle | None = None
        self.callbacks: Callbacks
        self.telemetry: Sink | None = None
        self._session: Session | None = None
        # The reads and changes of an atomic tool.
        self.draft: Draft | None = None
        # What an atomic tool can read without a request, until it ends.
        self.sent: Sent | None = None
        self.secrets: set[str] = set()
        # The other sealed sessions that it has read.
        self.sealed_reads: set[str] = set()
        self.reads: dict[tuple[str, str], dict[Any, tuple[str, int]]] = {}
        # Created for the first printed text.
        self.output: CallOutput | None = None

    @property
    def job(self) -> JobAttempt | None:
        """The job of the call, if it is an attempt of one."""
        return self.call.job if self.call.HasField("job") else None

    @property
    def is_sealed(self) -> bool:
        """Whether the call's session is sealed."""
        return self.call.session_id.startswith(SEALED_PREFIX)

    @property
    def is_in_step(self) -> bool:
        """Whether the calling code is part of a step. A thread without the job's context may be."""
        if current.get() is None and self.job is not None and self.steps.running:
            return True
        return workflow_step.get() is not None or any(enclosing_steps())

    def step_idempotency_key(self, *, is_read: bool = False) -> str | None:
        """The key of the calling step or agent's tool call, if that has its own. Only for jobs."""
        key, calls = self._step_key(is_read=is_read), agent_calls.get()
        return calls[-1].key if calls and calls[-1].enclosing_key == key else key

    def _step_key(self, *, is_read: bool) -> str | None:
        if (step := workflow_step.get()) is not None:
            return _nested_calls.idempotency_key(step, self.steps.trail, is_read=is_read)
        key = self.steps.idempotency_key()
        if key is not None and is_read:
            # A property can't await. This blocks an event loop for one write, once in each call of a step.
            self.key_reads.note(self.callbacks.session(self)._sender.run)
        return key

    @property
    def module(self) -> str:
        """The name of the module that defines the tool."""
        return getattr(self.entry.function, "__module__", None) or ""

    @property
    def trace(self) -> Metadata:
        """The headers of the call's trace context; empty if it has none."""
        return _trace_context.of_metadata(self.call.metadata)

    @property
    def session(self) -> Session:
        """The caller's session, created at first use."""
        if self._session is None:
            session = self.callbacks.session(self)
            session._sender.transport = self._for_tool(session._sender.transport, WriteGuard)
            session._scope = self._owned(session._scope)
            self._session = session
        return self._session

    @property
    def async_session(self) -> AsyncSession:
        """The caller's session for asyncio."""
        session = self.callbacks.async_session(self)
        session._sender.transport = self._for_tool(session._sender.transport, AsyncWriteGuard)
        session._scope = self._owned(session._scope)
        return session

    def _owned(self, scope: Scope) -> Scope:
        return scope if self.entry.is_workflow else replace(scope, owner=self)

    @property
    def transport(self) -> Transport:
        """The transport for requests of the tool."""
        return self._for_tool(self.callbacks.transport(self), WriteGuard)

    def _for_tool(self, transport: T, guard: type[WriteGuard]) -> T:
        if self.entry.is_workflow:
            return cast(T, WorkflowTransport(transport, is_async=guard is AsyncWriteGuard))
        if self.job is not None:
            transport = cast(T, guard(transport, self.steps, is_idempotent=self.entry.is_idempotent))
        return transport if self.sent is None else cast(T, _BesideTransaction(transport, self))

    def before_request(self) -> None:
        """Note a request that is not one of the call's transaction. Raises Conflict if it must run again.

        It can change the session, or show a later moment. So afterwards, the transaction asks the node too.
        """
        if (sent := self.sent) is not None:
            sent.is_void = sent.has_requested = True
            if self.draft is not None:
                self.draft.before_request()

    def check_subject(self, request: object) -> None:
        """Refuse a request that takes sealed values outside their subject, and note what the call reads."""
        _subjects.check(self, request)

    def note_thread_request(self, method: str, request: object) -> None:
        """Count a request of the call's session as the call's own, also on a thread without its context."""
        # A workflow's journal sends from other threads too, at times that a replay can't repeat.
        if self.reads and current.get() is None and not self.entry.is_workflow:
            _assignments.note_request(self, method, request)

    def note_loss(self, message: str, subject: str) -> None:
        """Show a warning on the job, unless it has one that begins with this subject. Only for jobs."""
        self.steps.trail.add_loss(message, subject)

    def set_result(self, value: object) -> None:
        """Record the result of a generator."""
        if self.job is not None:
            self.steps.note_result()
        self.stated_result = (value,)

    def wait_for(self, scope: Scope, wait: SignalWait) -> Steps[Any]:
        """The requests of `Session.wait_for`. Only for jobs."""
        return _waits.wait_for(self, scope, wait)

    def write(self, stream: Stream, text: str) -> None:
        """Store and log printed text. Can be called from any thread."""
        if self.output is None:
            with _OUTPUT_LOCK:
                if self.output is None:
                    call = self.call
                    self.output = CallOutput(
                        call.tool,
                        call.call_id,
                        call.session_id,
                        call.job.id,
                        self.secrets,
                        is_workflow=self.entry.is_workflow,
                    )
        self.output.write(stream, text)

    def _read_metadata(self, metadata: Mapping[str, str]) -> None:
        """Read `timeout_ms` and `thread_sensitive`, which a caller can set for one call, as in Snakepit."""
        text = metadata.get(TIMEOUT_MS, "")
        if text.isascii() and text.isdigit() and len(text) <= _DIGITS_MAX and int(text):
            self.timeout_ms = min(self.timeout_ms or int(text), int(text))
        if metadata.get(THREAD_SENSITIVE, "").lower() in ("1", "true"):
            self.thread_sensitive = True
        self.correlation_id = metadata.get(CORRELATION_ID, "")


_OUTPUT_LOCK: Final = threading.RLock()


class _BesideTransaction:
    """A sync or async transport for the requests of an atomic tool that are not those of its transaction."""

    __slots__ = ("_invocation", "_transport")

    def __init__(self, transport: Any, invocation: Invocation) -> None:
        self._transport = transport
        self._invocation = invocation

    def unary(self, method: Method[Any, Any], request: Any, **options: Any) -> Any:
        """Send a request."""
        self._invocation.before_request()
        return self._transport.unary(method, request, **options)

    def stream(self, method: Method[Any, Any], request: Any, **options: Any) -> Any:
        """Send a request and return its responses."""
        self._invocation.before_request()
        return self._transport.stream(method, request, **options)


class SyncCredits:
    """The number of chunks that a generator on a thread may still send. The loop calls `add` and `stop`."""

    def __init__(self, credits: int) -> None:
        self._available = threading.Semaphore(credits)
        self._stopped = False

    def take(self) -> bool:
        """Wait for a credit. Returns False if the stream was stopped."""
        self._available.acquire()
        return not self._stopped

    def add(self, credits: int) -> None:
        """Allow this many more chunks."""
        if credits > 0:
            self._available.release(credits)

    def stop(self) -> None:
        """Wake the generator, so that it ends."""
        self._stopped = True
        self._available.release()


class AsyncCredits:
    """The same for an async task. `add` can be called from any thread."""

    def __init__(self, credits: int, tools: ToolLoop) -> None:
        self._available = asyncio.Semaphore(credits)
        self._tools = tools

    async def take(self) -> None:
        """Wait for a credit, on the tools' loop."""
        await self._available.acquire()

    def add(self, credits: int) -> None:
        """Allow this many more chunks."""
        self._tools.post(self._add, credits)

    def stop(self) -> None:
        """Does nothing, because cancelling the task is enough."""

    def _add(self, credits: int) -> None:
        for _ in range(credits):
            self._available.release()
