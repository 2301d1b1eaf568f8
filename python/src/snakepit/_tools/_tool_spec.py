"""The description of a tool for the node: its texts, its parameters and their JSON Schema."""

from __future__ import annotations

import inspect
import json
from collections.abc import Callable
from typing import Any, Final

from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._tools import _docstrings, _mcp_context, _pydantic_fields
from snakepit._tools._callables import BOUND, doc_of, is_decorated, is_stream, parameters_of
from snakepit._tools._durable import DurableMetadata
from snakepit._tools._schemas import members
from snakepit._tools._schemas.builder import schema_of_arguments
from snakepit._tools._tool import (
    ToolMetadata,
    accepts_no_session,
    hints_of,
    is_atomic,
    session_parameter,
    type_name,
)
from snakepit._values import _encoding
from snakepit.errors import Invalid

_NOT_ARGUMENTS: Final = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)


def tool_spec(function: Callable[..., Any], marked: ToolMetadata) -> pb.ToolSpec:
    """The description of a tool for the node."""
    description, texts = _docstrings.parse(marked.description)
    texts = _docstrings.parse(doc_of(function)).parameters | texts
    hints, session_name = hints_of(function, extras=True), session_parameter(function)
    parameters = [
        (parameter, members.of_parameter(parameter, hints.get(name, Any), texts.get(name, "")))
        for name, parameter in parameters_of(function).items()
        if name not in (session_name, *BOUND) and not _mcp_context.is_context(hints.get(name))
    ]
    named = [(parameter, member) for parameter, member in parameters if parameter.kind not in _NOT_ARGUMENTS]
    others = next(
        (member for parameter, member in parameters if parameter.kind is parameter.VAR_KEYWORD), None
    )
    schema = schema_of_arguments([member for _, member in named], others)
    return pb.ToolSpec(
        name=marked.name,
        description=description,
        parameters=[_parameter_spec(parameter, member) for parameter, member in named],
        metadata=_metadata(function, marked, has_parameter=session_name is not None),
        supports_streaming=marked.supports_streaming,
        required_variables=marked.required_variables,
        input_schema_json=json.dumps(schema, ensure_ascii=False, separators=(",", ":")),
        session=_session_use(function, marked, session_name),
        atomic=is_atomic(function),
        durable=_durable(marked) if isinstance(marked, DurableMetadata) else None,
        exact_arguments=not is_decorated(function),
    )


def _durable(marked: DurableMetadata) -> pb.Durable:
    return pb.Durable(
        serial=marked.serial,
        running_max=marked.running_max,
        retries=marked.retries,
        retry_delay_ms=marked.retry_delay_ms,
        timeout_ms=marked.timeout_ms,
    )


def _metadata(function: Callable[..., Any], marked: ToolMetadata, *, has_parameter: bool) -> dict[str, str]:
    flags = {
        "thread_sensitive": marked.thread_sensitive,
        # An atomic tool runs again after a conflict anyway.
        "idempotent": marked.idempotent or is_atomic(function),
        "uses_session": has_parameter or _reads_own_session(function),
        "returns_stream": is_stream(function),
    }
    return {**marked.metadata, **{flag: "true" for flag, is_set in flags.items() if is_set}}


def _session_use(
    function: Callable[..., Any], marked: ToolMetadata, name: str | None
) -> pb.SessionUse.ValueType:
    """Whether callers must give a session. `name` is the parameter that receives it."""
    if name is None:
        may_use = _reads_own_session(function) or marked.required_variables
        return pb.SESSION_USE_OPTIONAL if may_use else pb.SESSION_USE_NONE
    has_default = parameters_of(function)[name].default is not inspect.Parameter.empty
    return pb.SESSION_USE_OPTIONAL if has_default or accepts_no_session(function) else pb.SESSION_USE_REQUIRED


def _reads_own_session(function: Callable[..., Any]) -> bool:
    """Whether a method of an adapter probably uses `self.session`."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    return code is not None and code.co_varnames[:1] == ("self",) and "session" in code.co_names


def _parameter_spec(parameter: inspect.Parameter, member: members.Member) -> pb.ParameterSpec:
    required = member.default is members.NO_DEFAULT
    spec = pb.ParameterSpec(
        name=member.name, type=type_name(member.hint), description=member.description, required=required
    )
    if not required:
        field = _pydantic_fields.field_with_default(parameter, member.hint)
        try:
            default = field.get_default(call_default_factory=True) if field else parameter.default
            value, payload = _encoding.encode(default)
            if payload is None:
                spec.default_value.CopyFrom(value)
                spec.validation_json = _encoding.encode_json({"default": default}).decode()
        except Invalid:
            pass  # The default cannot be sent, but the parameter remains optional.
    return spec
