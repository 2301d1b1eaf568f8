"""Logs the exceptions and timeouts of tools, through `logging`, so that error trackers see them too.

Of a call that runs in a sealed session or has read one, only the exception's type and code locations
are logged.
"""

from __future__ import annotations

import contextlib
import logging
import threading
import time
from asyncio import CancelledError
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from snakepit import _threads
from snakepit._proto.worker_v1_pb2 import Chunk, Result
from snakepit._running import current
from snakepit._values._known_secrets import hide
from snakepit._values._scrubbing import scrub_job_error
from snakepit.errors import SnakepitError
from snakepit.worker._calls import _outcome, _sealed_errors, _stacks
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._runtime import _tracebacks

# The logger is created at the first failure, because `logging.config` disables those that exist already.
LOGGER: Final = "snakepit.tool"
# Each worker logs this many failures of one tool and type in each period.
RECORDS_MAX: Final = 10
PERIOD_S: Final = 60.0
# A catch-all adapter has any number of tools. Beyond this, they share one limit.
_KINDS_MAX: Final = 1024
_OTHER_KINDS: Final = "other tools failed"
# The node splits lines of more than 8 KiB. A long message must not displace the stack.
_TRACE_CHARS_MAX: Final = 6000
# This fits into the smallest limit for messages.
_REPORT_BYTES_MAX: Final = 48 * 1024
_TIMED_OUT: Final = "the tool was still running at its deadline"


@dataclass(slots=True)
class _Count:
    failures: int = 0
    latest: str = ""


class RateLimit:
    """Counts each kind of failure, and logs the number of suppressed ones when a period ends. Thread-safe."""

    def __init__(self, period_s: float = PERIOD_S) -> None:
        self._period_s = period_s
        self._lock = threading.Lock()
        self._counts: dict[str, _Count] = {}
        self._ends_at = 0.0
        # Cancels the timer that ends the period, if there is one.
        self._flushed: threading.Event | None = None

    def admit(self, kind: str, subject: str) -> bool:
        """Count the failure of a call. Returns whether to log it."""
        now = time.monotonic()
        if now >= self._ends_at:
            self.flush()
        with self._lock:
            if not self._counts:
                self._ends_at = now + self._period_s
            if kind not in self._counts and len(self._counts) >= _KINDS_MAX:
                kind = _OTHER_KINDS
            count = self._counts.setdefault(kind, _Count())
            count.failures += 1
            count.latest = subject
            if count.failures <= RECORDS_MAX:
                return True
            if self._flushed is None:
                self._flushed = threading.Event()
                _threads.start("log", self._flush_after, self._ends_at - now, self._flushed)
            return False

    def _flush_after(self, delay_s: float, flushed: threading.Event) -> None:
        if not flushed.wait(delay_s):
            # The adapter's log handlers may raise.
            with contextlib.suppress(BaseException):
                self.flush()

    def flush(self) -> None:
        """End the period."""
        with self._lock:
            counts, self._counts = self._counts, {}
            if self._flushed is not None:
                self._flushed.set()
                self._flushed = None
        for kind, count in counts.items():
            if count.failures > RECORDS_MAX:
                logging.getLogger(LOGGER).warning(
                    "%s: suppressed %d more of these, the latest in %s",
                    kind,
                    count.failures - RECORDS_MAX,
                    count.latest,
                )


LIMIT: Final = RateLimit()


def failed(invocation: Invocation, result: Result, error: BaseException | None) -> None:
    """Log a call that has ended without a value, unless it runs again or was only stopped."""
    is_stopped = invocation.stop_reason is not None or invocation.requested_stop is not None
    # The node refuses the requests of a stopped call, so these errors are consequences.
    if (
        result.outdated
        or result.error.postpone
        or (is_stopped and (error is None or isinstance(error, SnakepitError | CancelledError)))
    ):
        return
    # Without an exception, the result was too large.
    _log(invocation, f"raised {result.error.type}", error or SnakepitError(result.error.message))


def blocked(invocation: Invocation, error: BaseException) -> None:
    """Log the exception that has blocked a workflow."""
    _log(invocation, f"is blocked by {type(error).__name__}", error)


def _log(invocation: Invocation, what: str, error: BaseException) -> None:
    # The adapter's handlers may write to `sys.stderr`, and the caller must not get that.
    token = current.set(None)
    # Logging must not cost the call its result.
    with contextlib.suppress(BaseException):
        record = _record(invocation, what, error)
        if record is not None and record.exc_info:
            logging.getLogger(LOGGER).handle(record)
        elif record is not None:
            _log_on_thread(record)
    current.reset(token)


def timed_out(invocation: Invocation, send: Callable[[Chunk], None], generator: object = None) -> None:
    """Log where a running tool is at its deadline, once. Of a job, the node gets that and the output.

    Can be called from any thread. `generator` is that of the tool, if it is suspended.
    """
    if invocation.has_timed_out:
        return
    invocation.has_timed_out = True
    with contextlib.suppress(Exception):
        trace = _stacks.of_call(invocation, generator)
        if not invocation.thread:
            # It has not begun, or has ended meanwhile. So the stack may be that of another call.
            return
        error = TimeoutError(_TIMED_OUT).with_traceback(trace)
        if invocation.job is not None:
            text = "".join(_tracebacks.format_error(error)) if trace else ""
            report = _outcome.error_result(invocation.sequence, _outcome.DEADLINE, _TIMED_OUT, trace=text)
            if invocation.output is not None:
                invocation.output.fill(report, _REPORT_BYTES_MAX)
            send(Chunk(sequence=invocation.sequence, data=report.SerializeToString()))
        if (record := _record(invocation, "timed out", error)) is not None:
            _log_on_thread(record)


def _record(invocation: Invocation, what: str, error: BaseException) -> logging.LogRecord | None:
    """The record of a failure; None if it is suppressed."""
    call, job, logger = invocation.call, invocation.job, logging.getLogger(LOGGER)
    kind, subject = f"tool {call.tool} {what}", f"call {call.call_id}"
    if job is not None:
        subject = f"job {job.id}, attempt {job.attempt}, {subject}"
    if not logger.isEnabledFor(logging.ERROR) or not LIMIT.admit(kind, subject):
        return None
    # Error trackers group records without an exception by this template.
    template = kind.replace("%", "%%") + " in %s"
    extra = {"tool": call.tool, "call_id": call.call_id, "job_id": call.job.id}
    if invocation.is_sealed or _sealed_errors.sealed_sources(invocation):
        locations = _tracebacks.format_locations(error)[-_TRACE_CHARS_MAX:]
        arguments = (subject, locations)
        return logger.makeRecord(
            LOGGER, logging.ERROR, "", 0, f"{template}\n%s", arguments, None, extra=extra
        )
    info = (type(error), error, _tracebacks.from_tool(error.__traceback__))
    record = logger.makeRecord(LOGGER, logging.ERROR, "", 0, template, (subject,), info, extra=extra)
    # Formatters use this text in place of their own, which would have secrets and the runtime's frames.
    parts = (
        hide(part, invocation.secrets)[: 2 * _outcome.TEXT_CHARS_MAX]
        for part in _tracebacks.format_error(error)
    )
    text = "".join(_tracebacks.shorten_part(part if job is None else scrub_job_error(part)) for part in parts)
    record.exc_text = text[-_TRACE_CHARS_MAX:].rstrip()
    return record


def _log_on_thread(record: logging.LogRecord) -> None:
    """Log from a stack without the call, because error trackers can attach its local variables.

    Also, a stuck tool may hold the lock of a handler, and the connection's loop must not wait for that.
    """
    _threads.start("log", _handle, record)


def _handle(record: logging.LogRecord) -> None:
    # The adapter's log handlers may raise.
    with contextlib.suppress(BaseException):
        logging.getLogger(LOGGER).handle(record)
