"""Keeps the values of other subjects out of a call's error, which logs store beyond their erasure.

Any exception can quote what the call has read, as `int(document)` does. So only its name and stack remain.
"""

from __future__ import annotations

from opcode import opmap
from typing import Final

from snakepit import errors
from snakepit._client._traces import is_ours
from snakepit.worker._calls import _subjects
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._runtime._output import SEALED_PREFIX

# When Snakepit raises these, they quote only ids and names.
_WITHOUT_VALUES: Final = (
    errors.Conflict,
    errors.Exhausted,
    errors.JobCancelled,
    errors.NotFound,
    errors.Refused,
    errors.StillRunning,
    errors.Unavailable,
    errors.Unknown,
)


def sealed_sources(invocation: Invocation) -> list[str]:
    """The other sealed sessions that a call has read, itself or in steps that it has replayed."""
    replayed = () if invocation.job is None else invocation.steps.stored.sources.copy().values()
    return sorted(it for it in invocation.sealed_reads.union(*replayed) if it.startswith(SEALED_PREFIX))


def without_values(invocation: Invocation, error: BaseException) -> BaseException:
    """What may be stored of the exception that ends a call, unless that is a workflow."""
    foreign = (it for it in sealed_sources(invocation) if _subjects.may_be_outside(invocation, it))
    if (session_id := next(foreign, None)) is None:
        return error
    if isinstance(error, _WITHOUT_VALUES) and not _is_raised_by_tool(error):
        return stand_in(error, error.message, error.hint)
    message = f"details withheld, because the tool has read the sealed session {session_id}"
    if job_id := _failed_job(error):
        return stand_in(error, message, f"`snakepit job show {job_id}` has the cause")
    return stand_in(error, message, "to see them, run the tool as a job in a session of that subject")


def stand_in(error: BaseException, message: str, hint: str = "") -> Exception:
    """An exception with the name and stack of another, but without its text, attributes and causes."""
    kind = type(error)
    copy: Exception = type(kind.__qualname__, (Exception,), {"__module__": kind.__module__, "hint": hint})(
        message
    )
    return copy.with_traceback(error.__traceback__)


def _is_raised_by_tool(error: BaseException) -> bool:
    """Snakepit removes its own frames from its errors, whose tracebacks therefore end in a call."""
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    if trace is None or is_ours(trace.tb_frame.f_code.co_filename):
        return False
    return trace.tb_frame.f_code.co_code[trace.tb_lasti] == opmap["RAISE_VARARGS"]


def _failed_job(error: BaseException) -> str:
    """The job whose failure the tool has passed on, or was handling."""
    causes = (error, error.__cause__, error.__context__)
    return next((it.job_id for it in causes if isinstance(it, errors.SnakepitError) and it.job_id), "")
