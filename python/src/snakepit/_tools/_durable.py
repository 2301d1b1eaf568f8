"""The `durable` decorator, and the job that a tool runs in."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, fields
from datetime import UTC, datetime, timedelta
from typing import Any, Final, TypeVar, overload

from snakepit._keywords import checks_options
from snakepit._running import (
    StopRequest,
    WorkflowBody,
    current,
    has_safe_defaults,
    workflow_body,
    workflow_step,
)
from snakepit._tools._callables import is_stream
from snakepit._tools._direct_calls import guarded
from snakepit._tools._tool import (
    F,
    ToolMetadata,
    attach,
    describe,
    merge_metadata,
    metadata_of,
    refuse_second_mark,
)
from snakepit._values._durations import to_count, to_ms
from snakepit.errors import Invalid, Refused

T = TypeVar("T")
E = TypeVar("E", bound=BaseException)

_NO_DEFAULT: Final[Any] = object()
_WINDOWS_MS: Final = {"s": 1000, "m": 60_000, "h": 3_600_000}


@dataclass(frozen=True, slots=True)
class DurableMetadata(ToolMetadata):
    """The arguments of `durable`. It is a class of its own, because pickles of other tools lack them."""

    serial: bool = False
    running_max: int = 0
    retries: int = 0
    retry_delay_ms: int | None = None
    timeout_ms: int = 0
    # The number of runs, and their window in milliseconds.
    rate: tuple[int, int] = (0, 0)

    @property
    def is_limited(self) -> bool:
        """Whether the tool is serial, or has a rate or a concurrency limit."""
        return self.serial or self.rate[0] > 0 or self.running_max > 0


@dataclass(frozen=True, slots=True)
class StreamMetadata(DurableMetadata):
    """The arguments of `durable` with an idle timeout, which earlier pickles lack too."""

    idle_timeout_ms: int = 0


@overload
def durable(function: F, /) -> F: ...
@overload
def durable(
    description: str = "",
    *,
    serial: bool = False,
    running_max: int = 0,
    rate: str | None = None,
    retries: int = 0,
    retry_delay_s: float | timedelta | None = None,
    timeout_s: float | timedelta | None = None,
    idle_timeout_s: float | timedelta | None = None,
    idempotent: bool = False,
    name: str = "",
    supports_streaming: bool | None = None,
    required_variables: Sequence[str] = (),
    thread_sensitive: bool = False,
    version: object = None,
    annotations: object = None,
    metadata: Mapping[str, object] | None = None,
) -> Callable[[F], F]: ...


@checks_options()
def durable(
    description: Any = "",
    *,
    serial: bool = False,
    running_max: int = 0,
    rate: str | None = None,
    retries: int = 0,
    retry_delay_s: float | timedelta | None = None,
    timeout_s: float | timedelta | None = None,
    idle_timeout_s: float | timedelta | None = None,
    idempotent: bool = False,
    name: str = "",
    supports_streaming: bool | None = None,
    required_variables: Sequence[str] = (),
    thread_sensitive: bool = False,
    version: object = None,
    annotations: object = None,
    metadata: Mapping[str, object] | None = None,
) -> Any:
    """Define a durable tool, whose calls and streams also run as jobs. Use it instead of `tool`.

    - `serial`: run all serial tools in a session one at a time, in order.
    - `running_max`: the cluster-wide concurrency limit for this tool's jobs. 0 means unlimited.
    - `rate`: the cluster-wide limit for runs of the function, including retries, such as ``"600/m"``. The
      units are `s`, `m` and `h`. Runs are spread evenly over that time.
    - `retries`, `retry_delay_s`, `timeout_s`, `idempotent`: defaults for the `JobOptions` of the same names.
    - `idle_timeout_s`: fail an attempt of a generator with `TimeoutError` if it yields nothing for this long.
      Unlike `timeout_s`, it doesn't limit a long answer. A sync generator then runs on a separate thread,
      unless it is `thread_sensitive`.

    To fail the job without further retries, raise an exception with the attribute ``retry = False``. To
    override the delay before the next retry, give the exception a `retry_after_s` attribute. To wait without
    using a retry, raise `RetryLater`.

    The other arguments are the same as for `tool`.
    """
    rules: dict[str, Any] = {
        "serial": bool(serial),
        "running_max": to_count("running_max", running_max),
        "rate": (0, 0) if rate is None else _parse_rate(rate),
        "retries": to_count("retries", retries),
        "retry_delay_ms": None if retry_delay_s is None else to_ms("retry_delay_s", retry_delay_s),
        "timeout_ms": 0 if timeout_s is None else to_ms("timeout_s", timeout_s, above_zero=True),
    }
    if idle_timeout_s is not None:
        rules["idle_timeout_ms"] = to_ms("idle_timeout_s", idle_timeout_s, above_zero=True)
    is_bare = not isinstance(description, str) and description is not None

    def mark(function: F) -> F:
        plain = describe(
            function,
            "" if is_bare else description,
            name=name,
            supports_streaming=supports_streaming,
            required_variables=required_variables,
            thread_sensitive=thread_sensitive,
            idempotent=idempotent,
            metadata=merge_metadata(metadata, version=version, annotations=annotations),
        )
        if metadata_of(getattr(function, "__func__", function)) is not None:
            refuse_second_mark(plain.name)
        shared = {field.name: getattr(plain, field.name) for field in fields(plain)}
        if idle_timeout_s is None:
            return guarded(attach(function, DurableMetadata(**shared, **rules)))
        if not plain.supports_streaming and not is_stream(function):
            raise Invalid(f"{plain.name} has idle_timeout_s, but is no generator", hint="use timeout_s")
        return attach(function, StreamMetadata(**shared, **rules))

    return mark(description) if is_bare else mark


def _parse_rate(rate: object) -> tuple[int, int]:
    match = re.fullmatch(r"([1-9][0-9]{0,8})/([smh])", rate) if isinstance(rate, str) else None
    if match is None:
        hint = 'write a whole number from 1 to 999999999, a slash, and s, m or h, for example "600/m"'
        raise Invalid(f"rate is {rate!r}; {hint}", hint=hint)
    return int(match[1]), _WINDOWS_MS[match[2]]


class RetryLater(Exception):
    """Raise this in a job to run it again later, without using a retry. An atomic tool's changes are dropped.

    `seconds` is a number, a `timedelta` or the value of a `Retry-After` header, and is capped at 24 hours. If
    it is None or invalid, the job backs off exponentially. After 1,000 postponements of one job, and outside
    of jobs, this is an ordinary exception.

    In a workflow, raise it in a step. Only that step runs again, as often as it takes.
    """

    def __init__(self, seconds: float | timedelta | str | None = None) -> None:
        super().__init__(seconds)
        self.retry_after_s = seconds

    def __str__(self) -> str:
        after = self.retry_after_s
        return "try again later" if after is None else f"try again later (retry after: {after})"


def mark_final(error: E) -> E:
    """The same exception, which now fails its job without retries."""
    vars(error)["retry"] = False
    return error


def require_workflow(feature: str) -> WorkflowBody:
    """The body of the current workflow. Raises Refused anywhere but in a workflow's function."""
    if (body := workflow_body.get()) is not None:
        return body
    if workflow_step.get() is not None:
        raise mark_final(
            Refused(f"a step can't use {feature}", hint="move that into the workflow's function")
        )
    raise mark_final(Refused(f"{feature} works only in a workflow", hint="mark the tool with @workflow"))


class _Stoppable:
    """Holds the stop request outside the fields of `CurrentJob`, which are pickled and compared."""

    __slots__ = ("_stop_request",)


@dataclass(frozen=True, slots=True)
class CurrentJob(_Stoppable):
    """The job that the current tool is running in. `attempt` starts at 1; `due_at` is when it became due.

    Pass `idempotency_key` to external systems so that they can deduplicate side effects. The key is stable
    across attempts and `Job.retry`, and each run of a cron job gets a new one. Each call of a step has its
    own key. Unless a workflow's function has made the call, that key depends on the step's arguments, and
    reading it fails a retry that has changed them. In a workflow, only steps may read it.
    """

    id: str
    attempt: int
    due_at: datetime
    idempotency_key: str

    @property
    def stopped(self) -> bool:
        """Whether `Job.stop` has been called by now. Check it before you start more work."""
        if (scope := workflow_body.get() or workflow_step.get()) is not None:
            return scope.is_stopped()
        request: StopRequest | None = getattr(self, "_stop_request", None)
        if request is None or not request.is_set:
            return False
        request.cuts += 1
        return True

    def restart(self, /, **arguments: Any) -> Any:
        """Begin a new round of a workflow with these arguments: ``return current_job().restart(page=2)``.

        Once the function has returned, it runs again with an empty journal. The job stays open, and keeps
        track of the signals that it has consumed.
        """
        require_workflow("restart").restart(arguments)


def _expose_key_reads() -> None:
    """Let the key depend on the code that reads it, even if the object was created outside a step."""
    slot = vars(CurrentJob)["idempotency_key"]

    def idempotency_key(job: CurrentJob) -> Any:
        call = current.get()
        is_running = call is not None and call.job is not None and call.job.id == job.id
        # These compare, copy or print all fields.
        reader = str(sys._getframe(1).f_globals.get("__name__")).partition(".")[0]
        is_generic = reader == "snakepit" or reader in sys.stdlib_module_names
        if call is None or not is_running or is_generic or not has_safe_defaults():
            return slot.__get__(job)
        if (body := workflow_body.get()) is not None:
            body.refuse(
                "the workflow reads the job's idempotency_key, which all its steps and rounds would share",
                "read it inside the step, or use current_job().id as a reference",
            )
        return call.step_idempotency_key(is_read=True) or slot.__get__(job)

    setattr(CurrentJob, slot.__name__, property(idempotency_key, slot.__set__))


_expose_key_reads()


@overload
def current_job() -> CurrentJob: ...
@overload
def current_job(default: T) -> CurrentJob | T: ...
def current_job(default: Any = _NO_DEFAULT) -> Any:
    """Return the job that the current tool is running in.

    Outside a job, returns `default`, or raises Refused if you didn't pass one.
    """
    call = current.get()
    job = None if call is None else call.job
    if call is not None and job is not None:
        due_at = datetime.fromtimestamp(job.due_ms / 1000, UTC)
        key = call.step_idempotency_key() or job.idempotency_key
        found = CurrentJob(job.id, job.attempt, due_at, key)
        object.__setattr__(found, "_stop_request", call.stop_request)
        return found
    if default is not _NO_DEFAULT:
        return default
    if call is None:
        hint = "use it inside a tool; for a thread that the tool starts, store the job before"
        raise Refused("there is no job, because no call is running in this thread", hint=hint)
    raise Refused(
        "there is no job, because this is an ordinary call",
        hint="submit the tool, mark it with @durable, or use current_job(default=None)",
    )


def shared_key() -> str:
    """The key of the current job, even inside one of its steps. Only a workflow's step has another."""
    call = current.get()
    assert call is not None  # noqa: S101
    assert call.job is not None  # noqa: S101
    return (workflow_step.get() or call.job).idempotency_key


def set_result(value: object) -> None:
    """Set the result of the current generator tool, which an async generator can't do with `return`.

    Without it, a job's result is its last item. The last value that you set counts. Outside a tool, this does
    nothing.
    """
    if (call := current.get()) is not None:
        call.set_result(value)
