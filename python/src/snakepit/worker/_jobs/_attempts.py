"""The start and end of a job attempt: whether it may run, and what its error means for retries."""

from __future__ import annotations

import contextlib
import time
from datetime import timedelta

from snakepit._proto.snakepit_bridge_pb2 import ToolError, WorkflowSuspension
from snakepit._proto.worker_v1_pb2 import Result
from snakepit._running import warn_once
from snakepit._tools._durable import RetryLater
from snakepit._values._durations import to_ms
from snakepit.errors import CircuitOpen, Invalid, Refused
from snakepit.worker._calls import _failure_log
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._jobs import _provider_waits


class Unfinished(BaseException):
    """Ends a workflow's attempt without a result or a failure. `reason` must not quote values."""

    def __init__(self, state: str, reason: str, *, seen: int = 0, wake_ms: int = 0) -> None:
        super().__init__(reason)
        suspension = WorkflowSuspension(state=state, seen=seen, wake_ms=wake_ms)
        self.error = ToolError(type="Suspended", message=reason, postpone=True, suspension=suspension)

    @classmethod
    def blocked(cls, invocation: Invocation, reason: str, cause: BaseException | None = None) -> Unfinished:
        """For a job that can't go on safely."""
        warn_once(f"a job of the workflow {invocation.call.tool} is blocked: {reason}")
        if cause is not None:
            _failure_log.blocked(invocation, cause)
        return cls("blocked", f"blocked: {reason}")


def require_job(invocation: Invocation) -> None:
    """Raise Refused if a durable tool would run without the guarantees that its author relies on."""
    call = invocation.call
    if call.HasField("job"):
        return
    if invocation.entry.has_rate:
        raise Refused(
            f"the tool {call.tool} did not run, because this run would not count towards its rate limit",
            hint="submit it",
        )
    if call.stream and not invocation.entry.is_serial:
        # Nodes of 0.10.0 send such streams directly, and so do others for a job without safe defaults.
        return
    if call.stream:
        raise Refused(f"the serial tool {call.tool} cannot be a stream", hint="call or submit it")
    raise Refused(
        f"the durable tool {call.tool} did not run, because its node has not made the call a job",
        hint="call it again",
    )


def may_finish_steps(invocation: Invocation, error: BaseException) -> bool:
    """Whether an attempt has failed or is suspended, rather than cancelled."""
    return invocation.job is not None and (isinstance(error, Exception) or invocation.steps.wait is not None)


async def finish_steps(invocation: Invocation) -> None:
    """Wait for the steps of a failed attempt. Once its result is sent, the node would refuse theirs."""
    await invocation.steps.finish(
        lambda: invocation.stop_reason or invocation.requested_stop or invocation.has_timed_out
    )


def has_finished(result: Result, invocation: Invocation) -> bool:
    """Whether an attempt has succeeded, as far as its worker can know. Only the node sees conflicts."""
    request = invocation.stop_request
    is_stopped = invocation.stop_reason or invocation.requested_stop or (request and request.is_set)
    return result.success and not is_stopped and invocation.draft is None


def add_wishes(message: ToolError, error: BaseException, invocation: Invocation) -> None:
    """Tell the node whether and when the exception wants another attempt."""
    entry = invocation.entry
    needs_session = entry.session_parameter is not None and not entry.accepts_no_session
    message.no_retry = isinstance(error, Invalid) and needs_session and not invocation.call.session_id
    causes = leaves(error)
    message.postpone = all(isinstance(cause, RetryLater) for cause in causes)
    for cause in causes if message.postpone else [error]:
        _add_attributes(message, cause)


def wait_for_provider(error: BaseException, invocation: Invocation) -> Unfinished | None:
    """The end of an attempt that a model provider has refused for now. Workflows wait in their steps."""
    is_stopped = invocation.stop_request is not None and invocation.stop_request.is_set
    if invocation.job is None or invocation.entry.is_workflow or is_stopped:
        return None
    # LangChain's callbacks can only mark an error.
    error = vars(error).get("provider_busy", error)
    if not (answer := _provider_waits.answer_of(leaves(error), invocation)):
        return None
    wishes = ToolError()
    add_wishes(wishes, error, invocation)
    asked_ms = wishes.retry_after_ms if wishes.HasField("retry_after_ms") else None
    if (wake_ms := _provider_waits.plan(invocation, asked_ms)) is None:
        return Unfinished("blocked", f"blocked: {_provider_waits.blocked_reason(answer)}")
    return Unfinished("waiting", _provider_waits.waiting_reason(answer), wake_ms=wake_ms)


def leaves(error: BaseException) -> list[BaseException]:
    """The exceptions in a group, such as that of a `TaskGroup`, or else the exception itself."""
    if isinstance(error, BaseExceptionGroup):
        return [leaf for member in error.exceptions for leaf in leaves(member)]
    return [error]


def _add_attributes(message: ToolError, error: BaseException) -> None:
    # The attributes can be properties that raise, or mean something else.
    with contextlib.suppress(Exception):
        message.no_retry |= getattr(error, "retry", None) is False
    with contextlib.suppress(Exception):
        after_s = getattr(error, "retry_after_s", None)
        if isinstance(after_s, timedelta):
            after_s = after_s.total_seconds()
        elif isinstance(after_s, str):
            after_s = seconds_in_header(after_s)
        # For an open circuit, 0 means that the time is not known.
        if after_s is not None and (after_s or not isinstance(error, CircuitOpen)):
            message.retry_after_ms = max(message.retry_after_ms, to_ms("retry_after_s", after_s))


def seconds_in_header(text: str) -> float:
    """The pause that the value of a header Retry-After asks for. It is a number or a date."""
    with contextlib.suppress(ValueError):
        return float(text)
    # Workers start sooner without this module.
    from email.utils import parsedate_to_datetime

    return max(0.0, parsedate_to_datetime(text).timestamp() - time.time())
