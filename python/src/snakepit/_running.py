"""The call that is running in this thread or task."""

from __future__ import annotations

import logging
import threading
from collections.abc import Awaitable, Callable, Generator, Mapping
from contextvars import ContextVar
from typing import Any, Final, Literal, NamedTuple, NoReturn, Protocol

Stream = Literal["stdout", "stderr"]


class Attempt(Protocol):
    """One start of a job."""

    id: str
    attempt: int
    due_ms: int
    idempotency_key: str
    safe_defaults: bool


class StopRequest:
    """Whether a job was asked to stop. To wait for that, first add a listener, and then check `is_set`."""

    __slots__ = ("cuts", "is_set", "listeners")

    def __init__(self) -> None:
        self.is_set = False
        # How often the tool has noticed the request, through `until_stopped` or `CurrentJob.stopped`.
        self.cuts = 0
        # They are called on another thread, maybe more than once.
        self.listeners: list[Callable[[], object]] = []

    def set(self) -> None:
        """Record the request, and tell the listeners."""
        self.is_set = True
        for listener in self.listeners.copy():
            listener()

    def note_cut(self) -> None:
        """If the request is set, record that the calling code has noticed it, and so may have ended early."""
        if self.is_set:
            self.cuts += 1
            if (step := workflow_step.get()) is not None and step.stop_request is self:
                step.interrupt()


class Running(Protocol):
    """What code inside a call can use."""

    # The id and version of the variables that it has just read, by session and name, and then by reader.
    # See `_assignments`.
    reads: dict[tuple[str, str], dict[Any, tuple[str, int]]]

    @property
    def is_in_step(self) -> bool:
        """Whether the calling code is part of a step."""
        ...

    def step_idempotency_key(self, *, is_read: bool = False) -> str | None:
        """The key of the step that the calling code is part of, if that has its own. Only for jobs.

        With `is_read`, the program is about to use it, which a retry may refuse.
        """
        ...

    @property
    def session(self) -> object:
        """The caller's session. Its class is not named here, because sessions import this module."""
        ...

    @property
    def correlation_id(self) -> str:
        """The caller's id for this and related calls; empty if there is none."""
        ...

    @property
    def job(self) -> Attempt | None:
        """The job of the call, if it has one."""
        ...

    @property
    def is_sealed(self) -> bool:
        """Whether the call's session is sealed."""
        ...

    @property
    def stop_request(self) -> StopRequest | None:
        """None if the call is no job."""
        ...

    @property
    def trace(self) -> tuple[tuple[str, str], ...]:
        """The headers of the call's trace context; empty if it has none."""
        ...

    @property
    def module(self) -> str:
        """The name of the module that defines the tool."""
        ...

    @property
    def secrets(self) -> set[str]:
        """The secret arguments of its steps so far."""
        ...

    def write(self, stream: Stream, text: str) -> None:
        """Record printed text."""
        ...

    def set_result(self, value: object) -> None:
        """Record the result of a generator."""
        ...

    def wait_for(self, scope: Any, wait: Any) -> Any:
        """The requests of `Session.wait_for`, as `Steps`. Only for jobs."""
        ...

    def note_loss(self, message: str, subject: str) -> None:
        """Show a warning on the job, unless it has one that begins with this subject. Only for jobs."""
        ...

    def check_subject(self, request: object) -> None:
        """Refuse a request that takes sealed values outside their subject, and note what a step reads."""
        ...

    def before_request(self) -> None:
        """Note a request that is not one of the call's transaction. Raises Conflict if it must run again."""
        ...


class WorkflowBody(Protocol):
    """What a workflow's function can do. The types of higher layers appear as `Any`."""

    def refuse(self, problem: str, hint: str = ...) -> NoReturn:
        """Block the job."""
        ...

    def is_repeating(self) -> bool:
        """Whether the current code is replayed, or only unwinds."""
        ...

    def now_ms(self) -> int:
        """The time of the latest delivered entry."""
        ...

    def changed(self, name: str) -> bool:
        """True, unless the journal fits False better."""
        ...

    def call_step(self, step: Any, positional: tuple[Any, ...], named: dict[str, Any]) -> Any:
        """Run or replay a sync step."""
        ...

    def call_step_async(
        self, step: Any, positional: tuple[Any, ...], named: dict[str, Any]
    ) -> Awaitable[Any]:
        """Run or replay an async step."""
        ...

    def sleep(self, seconds: float) -> None:
        """Wait for a timer."""
        ...

    def wait_for(self, scope: Any, wait: Any) -> Any:
        """The call that waits for a signal."""
        ...

    def ask(self, scope: Any, value: object, by: list[str], timeout_ms: int, default: object) -> Any:
        """The call that asks a question."""
        ...

    def wait_for_jobs(self, scope: Any, names: list[str], timeout_ms: int) -> Any:
        """The call that waits for several jobs."""
        ...

    def result(self, job: Any, timeout_ms: int | None) -> Any:
        """The call that waits for one job."""
        ...

    def transact(
        self, scope: Any, function: Callable[..., Any], positional: tuple[Any, ...], named: dict[str, Any]
    ) -> Any:
        """The call that runs a transaction."""
        ...

    def send(self, method: Any, request: Any) -> Any:
        """Run or replay a request."""
        ...

    async def send_async(self, method: Any, request: Any) -> Any:
        """Run or replay a request."""
        ...

    def job_name(self, submit: Any) -> str:
        """A name for a job, which is the same in every attempt."""
        ...

    def is_stopped(self) -> bool:
        """Read or replay whether the job has been asked to stop."""
        ...

    def restart(self, arguments: Mapping[str, Any]) -> None:
        """Begin a new round once the function has returned."""
        ...


class WorkflowStep(Protocol):
    """One try of a workflow's step."""

    # What ends `until_stopped`. None in the cleanup after a stop.
    stop_request: StopRequest | None

    @property
    def idempotency_key(self) -> str:
        """The same for all tries of this step, and for no other."""
        ...

    def is_stopped(self) -> bool:
        """Whether the job has been asked to stop."""
        ...

    def changed(self, name: str) -> bool:
        """The answer that the workflow's function got."""
        ...

    def note_source(self, session_id: str) -> None:
        """Note that the step has read another session."""
        ...

    def begin_nested_calls(self) -> Any:
        """The `NestedCalls` of this try."""
        ...

    def warn_of_uncommitted_changes(self) -> None:
        """Report that the step has ended without committing or rolling back its database changes."""
        ...

    def has_submitted(self, job_id: str) -> bool:
        """Whether this try has submitted a job, which exists only once the step has returned."""
        ...

    def emit(self, session_id: str, name: str, value: object) -> None:
        """Add to this try's part of a list."""
        ...

    def interrupt(self) -> None:
        """Save this try's parts as interrupted, even if the step returns."""
        ...

    def discard_parts(self) -> None:
        """Drop what this try has emitted so far, even if the step returns."""
        ...

    def handle(self, method: Any, request: Any) -> Generator[Any, Any, Any]:
        """The requests that stand for one request of the step."""
        ...


# The warnings so far. `setdefault` picks one of several threads.
_warned: Final[dict[str, object]] = {}


class AgentCall(NamedTuple):
    """A tool call of an agent that isn't a step."""

    # The idempotency key of the step around it, if any, and its own.
    enclosing_key: str | None
    key: str
    # The calls of steps that it has made.
    steps: list[Any]


def warn_once(message: str, *, key: str = "") -> None:
    """Log a warning about a tool's code. It must not quote values, which may be sealed.

    Messages with the same `key` count as one.
    """
    if len(_warned) < 1024 and _warned.setdefault(key or message, mine := object()) is mine:
        logging.getLogger("snakepit.worker").warning("%s", message)


def has_safe_defaults() -> bool:
    """False in a job that began before state machine version 18, which must finish by its original rules."""
    call = current.get()
    return call is None or (job := call.job) is None or job.safe_defaults


# Set once this process has begun a job.
runs_jobs: Final = threading.Event()
# The runtime sets it for each call. Tasks and `asyncio.to_thread` inherit it, other threads do not.
current: Final[ContextVar[Running | None]] = ContextVar("snakepit_call", default=None)

# In a workflow, at most one of these is set.
workflow_body: Final[ContextVar[WorkflowBody | None]] = ContextVar("snakepit_workflow_body", default=None)
workflow_step: Final[ContextVar[WorkflowStep | None]] = ContextVar("snakepit_workflow_step", default=None)
# The tool calls that enclose the running code, outermost first.
agent_calls: Final[ContextVar[tuple[AgentCall, ...]]] = ContextVar("snakepit_agent_calls", default=())
# One item for each adapter with workflows that this process serves.
workflow_hosts: Final[set[object]] = set()
