"""Lists the options that the in-memory node supports, and warns about all others.

An option that is added later therefore causes a warning until somebody implements it and lists it here.
"""

from __future__ import annotations

import dataclasses
import time
import warnings
from collections.abc import Iterable, Mapping
from typing import Any, Final

from google.protobuf.message import Message

from snakepit._client._ops.tools import CallOptions
from snakepit._transport import _methods
from snakepit.errors import Refused

_HINT: Final = "test this with snakepit.LocalCluster"
_VALUE_BYTES_MAX: Final = 4 << 20
_ARGUMENTS: Final = "parameters binary_parameters parameters_if_declared metadata"
_VARIABLE: Final = "session_id variable_identifier"

# The supported fields of each message. Some need no code, because nothing here is locked (`force`), stale
# (caching), lost (`idempotent`), concurrent (`running_max`) or too large for one response (pages,
# `allow_unsent`). For timeouts, TTLs and rates, the code warns at the moment that a cluster would step in.
FIELDS: Final = {
    "Any": "type_url value",
    "PingRequest": "message",
    "ListToolsRequest": "",
    "InitializeSessionRequest": "session_id metadata config subject ttl_is_minimum omit_tools",
    "SessionConfig": "ttl_seconds enable_caching cache_ttl_seconds",
    "CleanupSessionRequest": "session_id force",
    "GetSessionRequest": "session_id",
    "ListSessionsRequest": "page_size pattern metadata created_after_ms created_before_ms idle_ms_min",
    "EraseSubjectRequest": "subject",
    "ListSubjectsRequest": "page_size",
    "HeartbeatRequest": "session_id ttl_seconds",
    "GetVariableRequest": f"{_VARIABLE} bypass_cache allow_unsent",
    "BatchGetVariablesRequest": "session_id variable_identifiers include_metadata bypass_cache allow_unsent",
    "ListVariablesRequest": "session_id pattern page_size without_values",
    "ReadListRequest": f"{_VARIABLE} from limit newest_first",
    "RegisterVariableRequest": (
        "session_id name type initial_value initial_binary_value constraints_json metadata "
        "access_control_json"
    ),
    "SetAccessRequest": f"{_VARIABLE} access_control_json",
    "SetVariableRequest": f"{_VARIABLE} value binary_value metadata expected_version",
    "BatchSetVariablesRequest": "session_id updates binary_updates metadata atomic expected_versions",
    "DeleteVariableRequest": _VARIABLE,
    "GetVariableHistoryRequest": f"{_VARIABLE} limit before_version",
    "RollbackVariableRequest": f"{_VARIABLE} target_version expected_version metadata",
    "CommitRequest": "session_id seen state whole changes submits",
    "Seen": "name variable_id version",
    "SessionState": "created_ms variables updates",
    "Change": "name set add delete list trimmed_list binary written_at",
    "ListChange": "remove_last items expected_length return_removed",
    "TrimmedListChange": "list keep_last",
    "ExecuteToolRequest": (
        f"session_id tool_name {_ARGUMENTS} stream nested_arrays with_result with_job job_key "
        "resume_call_id resume_from"
    ),
    "Submit": (
        f"name tool {_ARGUMENTS} pool replace delay_ms start_at_ms cron when_ended idempotent retries "
        "retry_delay_ms timeout_ms"
    ),
    "Durable": "serial running_max retries retry_delay_ms timeout_ms rate_runs rate_window_ms",
    "ToolSpec": (
        "name description parameters metadata supports_streaming required_variables input_schema_json "
        "session atomic durable exact_arguments output_schema_json"
    ),
    "ParameterSpec": "name type description required default_value validation_json",
    "GetJobRequest": "session_id name wait_ms with_submit with_history with_steps with_children",
    "ListJobsRequest": "session_id states tool page_size with_submit user name reason since_ms until_ms",
    "StreamJobRequest": "session_id name offset",
    "CancelJobsRequest": "session_id names position",
    "StopJobRequest": "session_id name position",
    "RetryJobRequest": "session_id name position force",
    "RerunJobRequest": "session_id name position from_step skip_risky force",
    "PauseJobsRequest": "node paused",
    "GetStepRequest": "digest",
    "PutStepRequest": "digest step result consumed sources",
    "AnswerJobRequest": "session_id name question value",
    "LoadJournalRequest": "",
    "AppendJournalRequest": "length entries commit",
    "PollWaitsRequest": "waits skip_consumed signal",
    "Signal": "variable by position",
    "StepResult": "value binary_value",
}
# A request with this header doesn't count as a use of its session.
NO_USE: Final = ("x-snakepit-use", "no")
_HEADERS: Final = (
    _methods.PRINCIPAL,
    _methods.REQUEST_ID,
    _methods.CONSISTENCY,
    _methods.ARRAYS,
    NO_USE[0],
    # These need no code, because there are no users, locks, lost responses or jobs of earlier releases.
    "x-snakepit-sessions",
    _methods.OPTIMIZATION_ID,
    _methods.REPEAT,
    _methods.DEFAULTS,
)
# Most call options travel in the request's metadata, next to the caller's own keys.
_UNSUPPORTED_CALL_OPTIONS: Final = {option.name for option in dataclasses.fields(CallOptions)} - {
    *("pool", "idempotent", "idempotency_key", "correlation_id"),
    *("timeout_s", "request_id", "metadata", "principal", "wait"),
}


def warn(difference: str, hint: str = _HINT) -> None:
    """Report that a cluster would behave differently. Test runners show warnings, but hide logs."""
    warnings.warn(f"snakepit.testing {difference}; {hint}", RuntimeWarning, stacklevel=1)


def show_warning(message: str) -> None:
    """Warn about code that works, without failing a test that treats warnings as errors."""
    try:
        warnings.warn(message, RuntimeWarning, stacklevel=1)
    except RuntimeWarning as warning:
        warnings.showwarning(warning, RuntimeWarning, __file__, 0)


def refusal(feature: str) -> Refused:
    """The error for something that can't work in memory at all."""
    return Refused(f"snakepit.testing does not support {feature}; {_HINT}", hint=_HINT)


def check_request(method: _methods.Method[Any, Any], request: Any) -> None:
    """Warn about each unsupported option of a request. Raises Refused for an unsupported request."""
    if request.DESCRIPTOR.name not in FIELDS:
        raise refusal(method.name)
    for name, _ in method.metadata:
        if name not in _HEADERS:
            warn(f"ignores the header {name}")
    if method.runs_tool:
        for name in _UNSUPPORTED_CALL_OPTIONS.intersection(request.metadata):
            warn(f"ignores the option {name}")
    check_fields(request, is_stored=not method.runs_tool)


def check_fields(message: Message, *, is_stored: bool = False) -> None:
    """Warn about each unsupported field that is set, at any depth, and about values too large to store."""
    kind = message.DESCRIPTOR.name
    supported = FIELDS.get(kind, "").split()
    for field, value in message.ListFields():
        if field.name not in supported:
            warn(f"ignores {field.name} in {kind}")
            continue
        for item in _items(value):
            if isinstance(item, Message):
                check_fields(item, is_stored=is_stored)
            elif is_stored and isinstance(item, bytes):
                check_size(len(item))


def _items(value: Any) -> Iterable[object]:
    """The values in a field, which may be a map or repeated."""
    if isinstance(value, Message | str | bytes | int | float):
        return (value,)
    items: Iterable[object] = value.values() if isinstance(value, Mapping) else value
    return items


def check_size(size: int) -> None:
    """Warn about a value that only a cluster with a raised limit would store."""
    if size > _VALUE_BYTES_MAX:
        difference = f"stores a value of {size} bytes, but a cluster's default limit is {_VALUE_BYTES_MAX}"
        warn(difference, "split the value, or raise limits.value_bytes_max")


class Timeout:
    """A timeout that starts now. It interrupts nothing, so that a tool can pause in a debugger."""

    def __init__(self, subject: str, timeout_s: float) -> None:
        self._subject = subject
        self._timeout_s = timeout_s
        self._deadline = time.monotonic() + timeout_s

    def check(self) -> None:
        """Warn if it has expired."""
        if time.monotonic() > self._deadline:
            warn(f"let {self._subject} exceed its timeout of {self._timeout_s:g} s")
