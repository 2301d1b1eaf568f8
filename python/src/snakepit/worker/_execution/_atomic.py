"""Atomic tools: the worker keeps their changes of the session, and sends them with the result of the call."""

from __future__ import annotations

from snakepit._client._draft import Draft
from snakepit._client._sent_values import Sent
from snakepit._client._transaction import AsyncTransaction, Transaction
from snakepit._proto.worker_v1_pb2 import Result
from snakepit.errors import Exhausted, Refused
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._calls._outcome import FRAME_BYTES, exception_result


def begin(invocation: Invocation) -> Transaction | AsyncTransaction:
    """Begin the transaction of a call. Raises Refused if its node would not write the changes."""
    if invocation.call.session_id and not invocation.call.atomic:
        raise Refused(
            f"the tool {invocation.call.tool} did not run, because its node would not commit its changes",
            hint="call or submit it",
        )
    transaction: Transaction | AsyncTransaction
    if invocation.entry.session_type is AsyncTransaction:
        async_session = invocation.callbacks.async_session(invocation)
        transaction = AsyncTransaction._of(
            async_session._sender, Draft(async_session._scope, None, invocation.sent)
        )
    else:
        session = invocation.callbacks.session(invocation)
        transaction = Transaction._of(session._sender, Draft(session._scope, None, invocation.sent))
    invocation.draft = transaction.draft
    if invocation.job is not None:
        invocation.steps.observe(transaction)
    return transaction


def add_changes(result: Result, draft: Draft, invocation: Invocation, bytes_max: int) -> None:
    """End a transaction, and add its changes to the result. Raises Conflict if it is outdated."""
    request = draft.request()
    if result.success:
        draft.refuse_lost_changes()
    if request is None or not result.success:
        return
    for submit in request.submits:
        # No request carries the trace of these jobs. Nodes do not count it among their arguments.
        submit.metadata.update(invocation.trace)
    result.commit = request.SerializeToString()
    size = result.ByteSize()
    if size > bytes_max - FRAME_BYTES:
        # Without the values of earlier links, it may fit.
        draft.before_request()
        raise _too_large(size, bytes_max)


def add_reads(result: Result, draft: Draft, sent: Sent, bytes_max: int) -> Result:
    """Add what the tool has read to the result of a call that is over. Returns it, or a smaller one."""
    # Threads that the tool has left behind must not see the changes of later links.
    sent.is_void = True
    if sent.chained and not result.commit and not draft.is_outdated:
        result.commit = draft.check().SerializeToString()
    add = result.used.add
    for name, variable in sent.used.copy().items():
        add(name=name, version=0 if variable is None else variable.version)
    if sent.asked:
        result.asked.extend(list(sent.asked))
    if sent.tails:
        result.tails.update({name: n for name, n in sent.tails.copy().items() if name not in sent.wholes})
    limit = bytes_max - FRAME_BYTES // 2
    if result.ByteSize() <= limit:
        return result
    result.ClearField("asked")
    result.ClearField("tails")
    if (size := result.ByteSize()) <= limit:
        return result
    draft.is_outdated |= bool(sent.chained)
    smaller = exception_result(result.sequence, _too_large(size, bytes_max), 0)
    smaller.execution_time_us = result.execution_time_us
    smaller.used.extend(result.used)
    return smaller


def _too_large(size: int, bytes_max: int) -> Exhausted:
    return Exhausted(
        f"the result and the changes of the session have {size} bytes, the limit is {bytes_max}",
        hint="return and change less in one call",
    )
