"""Atomic tools: the worker keeps their changes of the session, and sends them with the result of the call."""

from __future__ import annotations

from snakepit._draft import Draft
from snakepit._proto.worker_v1_pb2 import Result
from snakepit._transaction import AsyncTransaction, Transaction
from snakepit.errors import Exhausted, Refused
from snakepit.worker._job import Job
from snakepit.worker._outcome import FRAME_BYTES


def begin(job: Job) -> Transaction | AsyncTransaction:
    """Begin the transaction of a call. Raises Refused if its node would not write the changes."""
    if job.call.session_id and not job.call.atomic:
        raise Refused(
            f"the tool {job.call.tool} did not run, because this cluster cannot run atomic tools yet",
            hint="upgrade all nodes",
        )
    transaction: Transaction | AsyncTransaction
    if job.entry.session_type is AsyncTransaction:
        session = job.async_session
        transaction = AsyncTransaction.begin(session._sender, session._scope)
    else:
        transaction = Transaction.begin(job.session._sender, job.session._scope)
    job.draft = transaction.draft
    return transaction


def add_changes(result: Result, draft: Draft, bytes_max: int) -> None:
    """End a transaction, and add its changes to the result. Raises Conflict if it is outdated."""
    request = draft.request()
    if result.success:
        draft.copies.warn()
    if request is None or not result.success:
        return
    result.commit = request.SerializeToString()
    size = result.ByteSize()
    if size > bytes_max - FRAME_BYTES:
        raise Exhausted(
            f"the result and the changes of the session have {size} bytes, the limit is {bytes_max}",
            hint="return and change less in one call",
        )
