"""The options of jobs, and the messages that submit them."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from datetime import datetime, timedelta
from typing import Any, Final, Protocol, TypedDict, cast

from snakepit._client._ops import tools
from snakepit._keywords import check_options
from snakepit._proto.session_v1_pb2 import Submit
from snakepit._running import workflow_body
from snakepit._tools import _typed_calls
from snakepit._tools._conversion import Reader
from snakepit._tools._tool import F
from snakepit._values._durations import to_count, to_ms
from snakepit.errors import Invalid

# The ids of the sessions for jobs without one begin with this.
OWN_SESSIONS: Final = "jobs:"


class Identified(Protocol):
    """A job or its status."""

    @property
    def id(self) -> str:
        """NAME@SESSION."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class JobOptions:
    """Options for a job. You can reuse one instance for many jobs.

    Naming and deduplication:

    - `job_name`: the job's name within its session, random by default. If a job with this name exists, even a
      finished one, `submit` returns it, or raises AlreadyExists if its arguments or options differ.
    - `replace_job`: cancel the existing job instead, and give its name to the new one. An identical cron job
      that is still active is left untouched.

    Scheduling:

    - `delay_s`, `start_at`: start after a delay, or at a timezone-aware datetime.
    - `when_ended`: the job's dependencies, as jobs or job names from the same session. The job waits until
      all of them have finished, whatever their outcome.
    - `cron`: run on a schedule until cancelled, for example ``"30 2 * * * Europe/Berlin"``. The time zone
      defaults to UTC. Requires `job_name`.

    Retries and timeouts (None uses the value from the tool's decorator):

    - `idempotent`: restart the job if its worker or node is lost. Jobs with an atomic tool or with `retries`
      restart too; any other job fails.
    - `retries`: the number of extra attempts after an exception or timeout.
    - `retry_delay_s`: the initial delay for exponential backoff, 1 s by default. It doubles with each retry,
      up to 10 minutes.
    - `timeout_s`: the timeout for each attempt, 24 hours by default.

    Routing and identity:

    - `pool`: run the job only in this pool.
    - `principal`: the user the job acts on behalf of, overriding the client's principal. A workflow's jobs
      always act for its own principal.
    """

    job_name: str = ""
    replace_job: bool = False
    delay_s: float | timedelta | None = None
    start_at: datetime | None = None
    when_ended: Sequence[Identified | str] = ()
    cron: str = ""
    idempotent: bool | None = None
    retries: int | None = None
    retry_delay_s: float | timedelta | None = None
    timeout_s: float | timedelta | None = None
    pool: str = ""
    principal: str = ""

    def bind(self, tool: F) -> F:
        """Attach these options to a tool for a typed call: ``client.submit(options.bind(step), session)``."""
        return cast(F, _typed_calls.Bound(tool, self))


class NamedJobOptions(TypedDict, total=False):
    """The options of `JobOptions`, as arguments of `submit_with`."""

    job_name: str
    replace_job: bool
    delay_s: float | timedelta | None
    start_at: datetime | None
    when_ended: Sequence[Identified | str]
    cron: str
    idempotent: bool | None
    retries: int | None
    retry_delay_s: float | timedelta | None
    timeout_s: float | timedelta | None
    pool: str
    principal: str


DEFAULT_JOB_OPTIONS: Final = JobOptions()
# As in calls, `principal` is an argument of the tool.
_BY_NAME: Final = frozenset(field.name for field in fields(JobOptions)) - {"principal"}
_OR_ARGUMENT: Final = "if it is an argument of the tool, use submit_with"


def prepare(
    tool: str | Callable[..., Any],
    positional: tuple[Any, ...],
    arguments: dict[str, Any],
    options: JobOptions,
) -> tuple[str, dict[str, Any], JobOptions, Reader | None]:
    """The tool's name, its arguments, the options, and what converts the result if the tool is a function."""
    if callable(tool):
        typed = _typed_calls.prepare(
            tool, positional, arguments, options, DEFAULT_JOB_OPTIONS, option_names=_BY_NAME
        )
        named: Any = {name: value for name, value in typed.named_options.items() if value is not None}
        return typed.name, typed.arguments, merge(typed.options, named), typed.convert
    if positional:
        raise _typed_calls.positional_error(tool)
    options, arguments = separate_options(options, arguments)
    return tool, arguments, merge(options, {}), None


def separate_options(options: JobOptions, arguments: dict[str, Any]) -> tuple[JobOptions, dict[str, Any]]:
    """Separate options that are given by name from the arguments. With `options`, all are arguments.

    As in calls, the options are sent along, so that a node can compare them with the tool's parameters.
    """
    if options is not DEFAULT_JOB_OPTIONS or _BY_NAME.isdisjoint(arguments):
        return options, arguments
    named = {name: value for name, value in arguments.items() if name in _BY_NAME and value is not None}
    _refuse_empty(named)
    separated = tools.Arguments({name: value for name, value in arguments.items() if name not in _BY_NAME})
    separated.if_declared = {name: value for name, value in named.items() if name != "when_ended"}
    return JobOptions(**named), separated


def merge(options: JobOptions, named: NamedJobOptions) -> JobOptions:
    """The options, with those that are given by name."""
    _require("options", options, JobOptions)
    check_options("a job", named, NamedJobOptions.__annotations__)
    _refuse_empty(named)
    return replace(options, **named) if named else options


def _refuse_empty(named: Mapping[str, object]) -> None:
    """A missing setting must not start a job at once, or twice. In `JobOptions`, empty is the default."""
    for name in ("job_name", "cron"):
        if isinstance(named.get(name), str) and not named[name]:
            raise Invalid(f"{name} is empty; pass a value or omit the option", hint=_OR_ARGUMENT)


def message(session_id: str, tool: str, arguments: Mapping[str, Any], options: JobOptions) -> Submit:
    """The message for a job. It has a name, so that a repeated request cannot submit a second job."""
    _require("session", session_id, str)
    if not isinstance(tool, str):
        raise wrong_type("the tool", tool, "str", f'pass its name, as in submit("{_name_of(tool)}")')
    submit = Submit(tool=tool)
    if options is not DEFAULT_JOB_OPTIONS:
        _add_options(submit, options, session_id)
    tools.add_arguments(submit, arguments)
    if not submit.name:
        body = workflow_body.get()
        submit.name = random_name() if body is None else body.job_name(submit)
    return submit


def random_name() -> str:
    """A name that no other job has. It begins with the time, because lists are sorted by name."""
    return f"{time.time_ns() // 1_000_000:012x}{os.urandom(10).hex()}"


def _add_options(submit: Submit, options: JobOptions, session_id: str) -> None:
    for name, kind in (("job_name", str), ("cron", str), ("pool", str), ("replace_job", bool)):
        _require(name, getattr(options, name), kind)
    if not options.job_name and (options.cron or options.replace_job):
        raise Invalid(
            f"{'cron' if options.cron else 'replace_job'} needs a job_name",
            hint="pass one, so that a later submit can find this job",
        )
    if (options.delay_s is not None) + (options.start_at is not None) + bool(options.cron) > 1:
        raise Invalid("only one of delay_s, start_at and cron can say when a job starts")
    submit.name, submit.replace = options.job_name, options.replace_job
    submit.cron, submit.pool = options.cron, options.pool
    submit.when_ended.extend(_names(options.when_ended, session_id))
    if options.delay_s is not None:
        submit.delay_ms = to_ms("delay_s", options.delay_s)
    if options.start_at is not None:
        _require("start_at", options.start_at, datetime)
        if options.start_at.utcoffset() is None:
            hint = "use an aware datetime, for example datetime.now(UTC)"
            raise Invalid(f"start_at has no time zone; {hint}", hint=hint)
        submit.start_at_ms = max(1, to_ms("start_at", max(0.0, options.start_at.timestamp())))
    if options.idempotent is not None:
        _require("idempotent", options.idempotent, bool)
        submit.idempotent = options.idempotent
    if options.retries is not None:
        submit.retries = to_count("retries", options.retries)
    if options.retry_delay_s is not None:
        submit.retry_delay_ms = to_ms("retry_delay_s", options.retry_delay_s)
    if options.timeout_s is not None:
        submit.timeout_ms = to_ms("timeout_s", options.timeout_s, above_zero=True)


def _names(jobs: object, session_id: str) -> list[str]:
    """The names of the jobs in `when_ended`. Raises Invalid if one belongs to another session."""
    names: dict[str, None] = {}
    is_one = isinstance(jobs, str) or hasattr(jobs, "id")
    for job in jobs if isinstance(jobs, Iterable) and not is_one else (jobs,):
        job_id = getattr(job, "id", job)
        if not isinstance(job_id, str):
            raise wrong_type("an item of when_ended", job, "Job or str", "pass jobs or their names")
        name, _, other = job_id.partition("@")
        if other and not (other == session_id if session_id else other.startswith(OWN_SESSIONS)):
            raise Invalid(
                f"when_ended contains the job {job_id}, which belongs to another session",
                hint="submit both jobs to the same session",
            )
        names[name] = None
    return list(names)


def _require(name: str, value: object, kind: type) -> None:
    if not isinstance(value, kind):
        raise wrong_type(name, value, kind.__name__, _OR_ARGUMENT)


def wrong_type(name: str, value: object, wanted: str, hint: str) -> Invalid:
    """The error for a value of another type. Its text has the hint, because logs often keep only the text."""
    return Invalid(f"{name} must be a {wanted}, not {type(value).__name__}; {hint}", hint=hint)


def _name_of(function: object) -> str:
    """The name under which a function is probably a tool."""
    marked = getattr(function, "__snakepit_tool__", None)
    return str(getattr(marked, "name", "") or getattr(function, "__name__", "train"))
