"""Keeps the values of other subjects out of a call's error, which logs store beyond their erasure.

Any exception can quote what the call has read, as `int(document)` does, and Snakepit's own errors quote
the names that the call has passed. So only its type and stack remain.
"""

from __future__ import annotations

from snakepit import errors
from snakepit.worker._calls import _subjects
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._runtime._output import SEALED_PREFIX


def sealed_sources(invocation: Invocation) -> list[str]:
    """The other sealed sessions that a call has read, itself or in steps that it has replayed."""
    replayed = () if invocation.job is None else invocation.steps.stored.sources.copy().values()
    return sorted(it for it in invocation.sealed_reads.union(*replayed) if it.startswith(SEALED_PREFIX))


def without_values(invocation: Invocation, error: BaseException) -> BaseException:
    """What may be stored of the exception that ends a call, unless that is a workflow."""
    if not any(_subjects.may_be_outside(invocation, it) for it in sealed_sources(invocation)):
        return error
    # These texts are fixed, except for the name of a step.
    refusal = None if invocation.job is None else invocation.steps.refusal
    if refusal is not None and refusal is error:
        return stand_in(refusal, refusal.message, refusal.hint)
    message = "details withheld, because the tool has read another subject's sealed session"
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


def _failed_job(error: BaseException) -> str:
    """The job whose failure the tool has passed on, or was handling. The log has its id already."""
    causes = (error, error.__cause__, error.__context__)
    failures = (it for it in causes if isinstance(it, errors.ToolError | errors.JobCancelled))
    return next((it.job_id for it in failures if it.job_id), "")
