"""Deduplicates calls: the recorded responses of idempotency keys, and what makes two calls equal."""

from __future__ import annotations

import copy
import json
import threading
from collections.abc import Callable
from dataclasses import dataclass, field

from snakepit._proto.session_v1_pb2 import Submit
from snakepit._proto.snakepit_bridge_pb2 import ExecuteToolRequest, ExecuteToolResponse
from snakepit._transport import _trace_context
from snakepit._values._argument_types import DTYPES_PREFIX
from snakepit.errors import Invalid
from snakepit.worker._jobs._items import STREAMED


@dataclass
class _Record:
    call: Submit
    response: ExecuteToolResponse | None = None
    # Held while the call runs, so that a concurrent repeat waits for its response.
    lock: threading.Lock = field(default_factory=threading.Lock)


class CallKeys:
    """The idempotency keys of all sessions. Safe to share between threads."""

    def __init__(self) -> None:
        self._records: dict[str, dict[tuple[str, str], _Record]] = {}

    def run_once(
        self, request: ExecuteToolRequest, principal: str, run: Callable[[], ExecuteToolResponse]
    ) -> ExecuteToolResponse:
        """Run a call, unless its key already has a response."""
        key = request.metadata.get("idempotency_key")
        if not key:
            return run()
        call = identity(as_submit(request))
        call.ClearField("metadata")
        record = self._records.setdefault(request.session_id, {}).setdefault((principal, key), _Record(call))
        with record.lock:
            if record.response is None:
                record.call = call
                record.response = run()
                return record.response
        if record.call != call:
            raise key_reused()
        repeated = copy.deepcopy(record.response)
        repeated.recorded = True
        return repeated

    def forget(self, session_id: str) -> None:
        """Drop the keys of a deleted session."""
        self._records.pop(session_id, None)


def key_reused() -> Invalid:
    """The error for a key that belongs to a different call."""
    message = "the idempotency key was used for a call with another tool or other arguments"
    error = Invalid(message, hint="use a new key for each call")
    error.reason = "key_reused"
    return error


def as_submit(request: ExecuteToolRequest) -> Submit:
    """A call as a job, without a name."""
    return Submit(
        tool=request.tool_name,
        parameters=request.parameters,
        binary_parameters=request.binary_parameters,
        parameters_if_declared=request.parameters_if_declared,
        metadata={name: text for name, text in request.metadata.items() if name != "timeout_ms"},
    )


def identity(submit: Submit) -> Submit:
    """What two submits of the same job have in common."""
    common = copy.deepcopy(submit)
    common.replace = False
    common.ClearField("parameters_if_declared")
    types = [key for key in common.metadata if key.startswith(DTYPES_PREFIX)]
    for key in (_trace_context.PARENT, _trace_context.STATE, STREAMED, *types):
        common.metadata.pop(key, None)
    for value in common.parameters.values():
        if value.type_url.endswith((".map", ".list")):
            value.value = json.dumps(json.loads(value.value), sort_keys=True).encode()
    return common
