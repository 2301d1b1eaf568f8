"""Calls of tools."""

from __future__ import annotations

import functools
import uuid
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, Generic, TypedDict, cast

from snakepit._client._result_type import T_co
from snakepit._client._scope import CLUSTER_SCOPE, Call, Scope, Steps, all_items, principal_metadata
from snakepit._keywords import check_options
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._proto.cluster_v1_pb2 import ListToolsRequest
from snakepit._proto.session_v1_pb2 import Submit
from snakepit._running import has_safe_defaults
from snakepit._stored_paths import keep_stored_path
from snakepit._tools import _descriptions, _details, _typed_calls
from snakepit._tools._conversion import Reader
from snakepit._tools._tool import F
from snakepit._tools._types import Type
from snakepit._transport import _methods, _status
from snakepit._transport._methods import A, Method, Q
from snakepit._values import (
    _argument_types,
    _chunks,
    _detail_texts,
    _table_types,
    _tool_errors,
    _tool_values,
)
from snakepit._values._misfit import MisfitError
from snakepit.errors import Invalid, SessionNotFoundError, SnakepitError, ToolError

# Metadata of the last chunk of a stream if the tool raised an exception.
ERROR_TYPE: Final = "error_type"
ERROR_MESSAGE: Final = "error_message"
ERROR_TRACEBACK: Final = "error_traceback"
# Metadata of the response of a durable tool.
JOB_ID: Final = "job_id"
# How long a client whose node has died asks the others whether its tool is durable. Other calls fail this
# much later.
LOOKUP_TIMEOUT_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class CallResult(Generic[T_co]):
    """The result of a tool call: its value, where it ran, and the last 16 KiB each of stdout and stderr.

    `recorded` is True if this is the stored response of an earlier call with the same idempotency key.
    `attempts` is the number of times the call was started.
    """

    value: T_co
    node_id: int
    worker_id: str
    call_id: str
    execution_time_ms: int
    pool: str = ""
    stdout: str = ""
    stderr: str = ""
    recorded: bool = False
    attempts: int = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class CallOptions:
    """Options for a tool call. You can reuse one instance for many calls.

    - `timeout_s`: the timeout for the call, including all retries. Defaults to the client's timeout, or else
      the pool's.
    - `pool`: run the call only in this pool.
    - `idempotent`: allow the call to run again if its worker or node fails, even if the tool isn't marked as
      idempotent. With False, even a tool that is marked doesn't run again.
    - `idempotency_key`: deduplicate calls. A later call with the same key returns the first call's response
      instead of running again. A stream accepts it only if its tool is durable.
    - `request_id`: identifies the request in logs. It does not make retries safe, except for a durable tool,
      whose identical calls with the same id share one job.
    - `correlation_id`: attached to all of the call's events and requests.
    - `metadata`: sent with the call. See proto/bridge.md for the keys that nodes recognize.
    - `principal`: the user the call is made on behalf of, overriding the client's principal. It is not
      authenticated.
    - `wait`: if False, raise Exhausted instead of retrying when the call is rejected because no worker is
      free. The call still waits in the pool's queue, if the pool has one.
    """

    timeout_s: float | None = None
    pool: str = ""
    idempotent: bool | None = None
    idempotency_key: str = ""
    request_id: str = ""
    correlation_id: str = ""
    metadata: Mapping[str, str] | None = None
    principal: str = ""
    wait: bool = True

    def bind(self, tool: F) -> F:
        """Attach these options to a tool for a typed call: ``client.call(options.bind(step), session)``."""
        return cast(F, _typed_calls.Bound(tool, self))

    def as_metadata(self) -> dict[str, str]:
        """Return these options as request metadata. They override entries in `metadata`."""
        named_options = {
            "pool": self.pool,
            "idempotent": "" if self.idempotent is None else str(self.idempotent).lower(),
            "idempotency_key": self.idempotency_key,
            "correlation_id": self.correlation_id,
        }
        return {**(self.metadata or {}), **{key: value for key, value in named_options.items() if value}}


class NamedOptions(TypedDict, total=False):
    """The options of `CallOptions`, as arguments of `call_with`."""

    timeout_s: float | None
    pool: str
    idempotent: bool | None
    idempotency_key: str
    request_id: str
    correlation_id: str
    metadata: Mapping[str, str] | None
    principal: str
    wait: bool


@dataclass(frozen=True, slots=True)
class ToolChunk(Generic[T_co]):
    """A value yielded by a streaming tool, with its zero-based sequence number and the call id."""

    value: T_co
    number: int
    call_id: str
    metadata: Mapping[str, str]


class Arguments(dict[str, Any]):
    """The arguments of a tool, and the options that were keywords, which a node checks for clashes."""

    if_declared: dict[str, Any]


DEFAULT_OPTIONS: Final = CallOptions()
_REPEATABLE_CALL: Final = replace(_methods.EXECUTE_TOOL, repeatable=True)
# Arguments of these types need no description, and most arguments have one of them.
_SELF_DESCRIBING: Final = frozenset((type(None), bool, int, float, str, bytes, list, dict))
# The types of options that `call` accepts by name. `principal` and `wait` are missing, because tools may have
# arguments with these names.
_OPTION_TYPES: Final[dict[str, tuple[type, ...]]] = {
    "timeout_s": (int, float, type(None)),
    "pool": (str, type(None)),
    "idempotent": (bool, type(None)),
    "idempotency_key": (str, type(None)),
    "request_id": (str, type(None)),
    "correlation_id": (str, type(None)),
    "metadata": (Mapping, type(None)),
}


def separate_options(
    options: CallOptions, arguments: dict[str, Any], *, stream: bool = False
) -> tuple[CallOptions, dict[str, Any]]:
    """Separate options that are given by name from the arguments of the tool.

    Only a node knows whether the tool has a parameter with such a name, so they are sent along. All keywords
    are arguments if there are `options`. So is a value that cannot be an option, such as ``pool=1``; beside a
    real option, it raises Invalid. But `metadata` with other values than texts is simply an argument.
    """
    names = _OPTION_TYPES.keys() & arguments.keys()
    if not names:
        return options, arguments
    if stream:
        # Most streams cannot have an idempotency key.
        names.discard("idempotency_key")
    if isinstance(arguments.get("metadata"), Mapping) and not _can_be_option(
        "metadata", arguments["metadata"]
    ):
        names.discard("metadata")
    if not names or options is not DEFAULT_OPTIONS:
        return options, arguments
    if misfits := {name for name in names if not _can_be_option(name, arguments[name])}:
        others = [name for name in names - misfits if arguments[name] is not None]
        if others and has_safe_defaults():
            hint = "pass options=CallOptions(...); every other keyword is then an argument"
            problem = (
                f"{min(misfits)} can only be an argument, so {min(others)} could be one too, or an option"
            )
            raise Invalid(f"{problem}; {hint}", hint=hint)
        return options, arguments
    separated = Arguments(arguments)
    given = {name: separated.pop(name) for name in names}
    # None stands for an option that is not set, so the tool keeps its default.
    named = separated.if_declared = {name: value for name, value in given.items() if value is not None}
    if "metadata" in named:
        named["metadata"] = dict(named["metadata"])
    return CallOptions(**named), separated


def _can_be_option(name: str, value: object) -> bool:
    if not isinstance(value, _OPTION_TYPES[name]):
        return False
    texts = (*value.keys(), *value.values()) if isinstance(value, Mapping) else ()
    return all(isinstance(text, (str, bytes)) for text in texts)


def merge(options: CallOptions, named: NamedOptions) -> CallOptions:
    """The options, with those that are given by name."""
    if not named:
        return options
    check_options("a call", named, NamedOptions.__annotations__)
    return replace(options, **named)


def for_user_of(scope: Scope, options: CallOptions) -> CallOptions:
    """The options of a call with this session. They name the session's user, unless they name another."""
    if not scope.metadata or not scope.principal or options.principal:
        return options
    return replace(options, principal=scope.principal)


def call(
    tool: str, arguments: Mapping[str, Any], session_id: str, options: CallOptions = DEFAULT_OPTIONS
) -> Call[CallResult]:
    """Run a tool."""
    request = _request(tool, arguments, session_id, options)
    method = _REPEATABLE_CALL if options.idempotent or options.idempotency_key else _methods.EXECUTE_TOOL
    is_typed = isinstance(arguments, _typed_calls.NotedArguments)
    read = functools.partial(_result, typed_tool=tool) if is_typed else _result
    return _scope(options).call(_waiting(method, options), request, read)


def may_have_lost_job(call: Call[CallResult], error: SnakepitError) -> bool:
    """Whether a call has lost its node, so that a job may be running that another node can wait for."""
    is_unanswered = error.maybe_done and _status.is_resumable(error) and not _status.is_definitive(error)
    is_pending = not error.job_id or error.reason == _status.NOT_READY
    return is_unanswered and is_pending and not call.method.repeatable


def may_have_lost_turn(call: Call[ToolChunk | None], error: SnakepitError) -> bool:
    """Whether a stream has lost its node, and may be sent again if it is a job."""
    is_unanswered = _status.is_resumable(error) and not _status.is_definitive(error)
    return is_unanswered and not _status.is_busy(error) and (error.maybe_done or bool(call.request.job_key))


def streams_as_job(tool: str) -> Steps[bool]:
    """Ask a node whether a tool's streams are jobs in all pools that have it, and on nodes of any release.

    Nodes of 0.10.0 stream other durable tools directly, so sending such a call again could run it twice.
    """
    specs = yield from _specs_of(tool)
    rules = [spec.durable for spec in specs]
    return bool(rules) and all(each.serial or each.rate_runs or each.running_max for each in rules)


def is_durable(tool: str) -> Steps[bool]:
    """Ask a node whether a tool is durable."""
    specs = yield from _specs_of(tool)
    return any(spec.HasField("durable") for spec in specs)


def _specs_of(tool: str) -> Steps[list[pb.ToolSpec]]:
    pages = Scope().pages(_methods.LIST_TOOLS, ListToolsRequest(), lambda page: list(page.tools))
    listed = yield from all_items(pages)
    return [each.spec for each in listed if each.spec.name == tool]


def job_key(arguments: Mapping[str, Any]) -> str:
    """The key that the argument `idempotency_key` stands for if the tool is durable."""
    if "idempotency_key" not in arguments:
        return ""
    key = arguments["idempotency_key"]
    # An unset key is no argument either.
    return ("" if key is None else str(key)) or uuid.uuid4().hex


def resuming(method: Method[Q, A]) -> Method[Q, A]:
    """The method that waits for the job of an earlier call with the same request id, and starts nothing."""
    return replace(method, repeatable=True, metadata=(*method.metadata, (_methods.REPEAT, "job")))


def stream(
    tool: str, arguments: Mapping[str, Any], session_id: str, options: CallOptions = DEFAULT_OPTIONS
) -> Call[ToolChunk | None]:
    """Run a streaming tool. `read` returns None for a chunk that no tool yielded."""
    request = _request(tool, arguments, session_id, options)
    # Nodes ignore a key in `metadata` without this flag, and would reject it for most tools.
    request.with_job = bool(options.idempotency_key) or "idempotency_key" not in request.metadata
    request.stream = request.with_result = True
    return _scope(options).call(_waiting(_methods.EXECUTE_STREAMING_TOOL, options), request, _yielded)


def converting(call: Call[ToolChunk | None], convert: Reader) -> Call[ToolChunk | None]:
    """The same stream with converted values."""

    def read(response: pb.ToolChunk) -> ToolChunk | None:
        chunk = call.read(response)
        if chunk is None:
            return None
        return replace(
            chunk, value=convert(_descriptions.attach(chunk.value, response.metadata, is_typed=True))
        )

    return replace(call, read=read)


def resume(call: Call[ToolChunk | None], call_id: str, number: int) -> Call[ToolChunk | None]:
    """Continue a broken stream from the chunk `number`."""
    request = pb.ExecuteToolRequest()
    request.CopyFrom(call.request)
    request.resume_call_id, request.resume_from = call_id, number
    return replace(call, request=request)


def explain_missing_session(error: SessionNotFoundError, method: str) -> SessionNotFoundError:
    """The same error for a session that may be meant as an argument of the tool."""
    hint = f"{error.default_hint}; if session is an argument of the tool, use {method}"
    return SessionNotFoundError(error.message, maybe_done=error.maybe_done, hint=hint)


def ping(message: str) -> Call[str]:
    """Test whether a node answers."""
    return Scope().call(_methods.PING, pb.PingRequest(message=message), lambda response: response.message)


def _waiting(method: Method[Q, A], options: CallOptions) -> Method[Q, A]:
    return method if options.wait else replace(method, waits=False)


def _scope(options: CallOptions) -> Scope:
    metadata = principal_metadata(options.principal)
    return Scope(metadata=metadata) if metadata else CLUSTER_SCOPE


def _request(
    tool: str, arguments: Mapping[str, Any], session_id: str, options: CallOptions
) -> pb.ExecuteToolRequest:
    _require_type("session", session_id, str, "pass a session or its id")
    _require_type("options", options, CallOptions, "create it with CallOptions(...)")
    request = pb.ExecuteToolRequest(session_id=session_id, tool_name=tool)
    if options is not DEFAULT_OPTIONS:
        request.metadata.update(options.as_metadata())
    # Any client can ask for the response to a key.
    request.nested_arrays = options is DEFAULT_OPTIONS or "idempotency_key" not in request.metadata
    add_arguments(request, arguments)
    return request


def add_arguments(request: pb.ExecuteToolRequest | Submit, arguments: Mapping[str, Any]) -> None:
    """Encode the arguments of a call or a job."""
    known = arguments.encoded if isinstance(arguments, _typed_calls.NotedArguments) else {}
    details = {}
    for name, value in arguments.items():
        objects: list[object] = []
        encoded, payload = known.get(name) or _tool_values.encode(
            value, name=f"argument {name}", hook=objects.append
        )
        request.parameters[name].CopyFrom(encoded)
        if payload is not None:
            request.binary_parameters[name] = payload
        types = "" if type(value) in _SELF_DESCRIBING else _argument_types.describe(value)
        if types:
            request.metadata[f"{_argument_types.PREFIX}{name}"] = types
        may_have_arrays = objects or name in known or type(value) not in _SELF_DESCRIBING
        if may_have_arrays and (dtypes := _argument_types.dtypes_in(value)):
            request.metadata[f"{_argument_types.DTYPES_PREFIX}{name}"] = dtypes
        if may_have_arrays and has_safe_defaults():
            details[name] = _details.describe_argument(name, value, encoded.value)
            parsed = arguments.types.get(name) if isinstance(arguments, _typed_calls.NotedArguments) else None
            is_wanted = (
                _descriptions.are_wanted(parsed) if parsed else _descriptions.has_any([value, *objects])
            )
            if is_wanted and payload is None:
                _add_description(request, name, value, parsed)
    if described := {name: details[name] for name in sorted(details) if details[name]}:
        request.metadata[_detail_texts.ARGUMENTS_KEY] = _detail_texts.to_text(described)
    if isinstance(arguments, _typed_calls.NotedArguments):
        request.metadata.update(arguments.metadata)
    if isinstance(arguments, Arguments):
        for name, value in arguments.if_declared.items():
            request.parameters_if_declared[name].CopyFrom(_tool_values.encode(value, name=name)[0])


def _add_description(
    request: pb.ExecuteToolRequest | Submit, name: str, value: Any, parsed: Type | None
) -> None:
    """Describe the tables and arrays of an argument. Raises Invalid if its type asks for an inexact table."""
    try:
        text = _descriptions.of_argument(value, lambda: _tool_values.decode(request.parameters[name]), parsed)
    except MisfitError as error:
        raise error.as_invalid(f"argument {name}") from None
    if text:
        request.metadata[_descriptions.ARGUMENT_PREFIX + name] = text


def _require_type(name: str, value: object, kind: type, hint: str) -> None:
    """Refuse an argument of the tool that has the name of an argument of `call`."""
    if not isinstance(value, kind):
        hint = f"{hint}; if {name} is an argument of the tool, use call_with or stream_with"
        raise Invalid(f"{name} is a {type(value).__name__}; {hint}", hint=hint)


def error_of(response: pb.ExecuteToolResponse, *, is_only_attempt: bool = False) -> ToolError:
    """The exception of a call that has not succeeded."""
    has_details = response.HasField("error")
    error = (
        _tool_errors.read(response.error, is_only_attempt=is_only_attempt)
        if has_details
        else ToolError("ToolError", response.error_message)
    )
    if JOB_ID in response.metadata:
        error.job_id = response.metadata[JOB_ID]
    return error


def value_of(response: pb.ExecuteToolResponse, typed_tool: str = "") -> Any:
    """What a tool has returned. Raises its exception. With `typed_tool`, the value is for a typed call."""
    if not response.success:
        # A job exists even if it fails.
        raise error_of(response, is_only_attempt=response.attempts <= 1 and JOB_ID not in response.metadata)
    value = _tool_values.decode(response.result, response.binary_result or None)
    return _descriptions.attach(value, response.metadata, is_typed=bool(typed_tool))


def _result(response: pb.ExecuteToolResponse, typed_tool: str = "") -> CallResult:
    return CallResult(
        value=value_of(response, typed_tool),
        node_id=response.node_id,
        worker_id=response.worker_id,
        call_id=response.call_id,
        execution_time_ms=response.execution_time_ms,
        pool=response.pool,
        stdout=response.stdout,
        stderr=response.stderr,
        recorded=response.recorded,
        attempts=response.attempts or 1,
    )


def _yielded(chunk: pb.ToolChunk) -> ToolChunk | None:
    # Few chunks have metadata, and copying even an empty map is slow.
    metadata = dict(chunk.metadata) if chunk.metadata else {}
    if ERROR_TYPE in metadata:
        raise ToolError(
            metadata[ERROR_TYPE], metadata.get(ERROR_MESSAGE, ""), metadata.get(ERROR_TRACEBACK, "")
        )
    # Snakepit ends a stream with an empty chunk that the tool did not yield.
    if chunk.data or not chunk.is_final:
        metadata.pop(_table_types.KEY, None)
        metadata.pop(_detail_texts.RESULT_KEY, None)
        value = _chunks.decode_chunk(chunk.data, metadata)
        return ToolChunk(value, chunk.number, chunk.call_id, metadata)
    return None


keep_stored_path(__name__)
